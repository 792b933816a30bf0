//! Collects metric families from plain values at scrape time, for the `prometheus` crate to encode.
//!
//! A registry would have to gather a whole page at once. These families can be encoded in chunks instead, so a page with a
//! sample for every queue needs little memory.

use prometheus::TextEncoder;
use prometheus::proto::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType,
};

/// The name of a metric without its prefix, its type, and its help text.
#[derive(Debug, Clone, Copy)]
pub(super) struct Family {
    pub(super) name: &'static str,
    kind: MetricType,
    help: &'static str,
}

impl Family {
    pub(super) const fn counter(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            kind: MetricType::COUNTER,
            help,
        }
    }

    pub(super) const fn gauge(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            kind: MetricType::GAUGE,
            help,
        }
    }

    pub(super) const fn histogram(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            kind: MetricType::HISTOGRAM,
            help,
        }
    }
}

/// The part of a metrics page that hasn't been encoded yet.
#[derive(Debug)]
pub(super) struct Families {
    prefix: &'static str,
    families: Vec<MetricFamily>,
    samples: usize,
    /// Set if an earlier chunk has the header of the first family.
    is_continued: bool,
}

impl Families {
    /// Starts a page whose metric names begin with `prefix`.
    pub(super) const fn new(prefix: &'static str) -> Self {
        Self {
            prefix,
            families: Vec::new(),
            samples: 0,
            is_continued: false,
        }
    }

    /// Sets the prefix of the following families, and returns the previous one.
    pub(super) fn replace_prefix(&mut self, prefix: &'static str) -> &'static str {
        std::mem::replace(&mut self.prefix, prefix)
    }

    /// Starts a family. It appears on the page only if it gets a sample.
    pub(super) fn family(&mut self, family: &Family) {
        let mut new = MetricFamily::default();
        new.set_name(format!("{}{}", self.prefix, family.name));
        new.set_help(family.help.to_owned());
        new.set_field_type(family.kind);
        self.families.push(new);
    }

    /// Adds a sample to the current counter or gauge.
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: f64) {
        // The encoder picks the value that matches the family's type.
        let mut counter = Counter::default();
        counter.set_value(value);
        let mut gauge = Gauge::default();
        gauge.set_value(value);
        let mut metric = Metric::from_gauge(gauge);
        metric.set_counter(counter);
        self.push(metric, labels);
    }

    /// Adds a family with one sample.
    pub(super) fn one(&mut self, family: &Family, labels: &[(&str, &str)], value: f64) {
        self.family(family);
        self.sample(labels, value);
    }

    /// Adds a histogram with one set of labels. `counts` has the number of values in each bucket, and ends with the
    /// number above the last bound.
    pub(super) fn histogram(
        &mut self,
        family: &Family,
        labels: &[(&str, &str)],
        bounds: &[u64],
        counts: &[u64],
        sum: f64,
    ) {
        let mut buckets = Vec::new();
        let mut total = 0;
        for (bound, count) in bounds.iter().zip(counts) {
            total += count;
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(*bound as f64);
            bucket.set_cumulative_count(total);
            buckets.push(bucket);
        }
        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets);
        histogram.set_sample_count(counts.iter().sum());
        histogram.set_sample_sum(sum);
        let mut metric = Metric::default();
        metric.set_histogram(histogram);
        self.family(family);
        self.push(metric, labels);
    }

    fn push(&mut self, mut metric: Metric, labels: &[(&str, &str)]) {
        let label = |(name, value): &(&str, &str)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value((*value).to_owned());
            pair
        };
        metric.set_label(labels.iter().map(label).collect());
        debug_assert!(!self.families.is_empty(), "a sample needs a family");
        if let Some(family) = self.families.last_mut() {
            family.mut_metric().push(metric);
            self.samples += 1;
        }
    }

    /// Adds the families that a registry has gathered.
    pub(super) fn extend(&mut self, families: Vec<MetricFamily>) {
        self.families.extend(families);
    }

    /// Returns the number of samples added since the last [`Self::encode`].
    pub(super) fn samples(&self) -> usize {
        self.samples
    }

    /// Removes the samples and returns them in Prometheus' text format. The current family can get more afterwards.
    ///
    /// # Errors
    /// A family has no name, which is a bug.
    pub(super) fn encode(&mut self) -> Result<String, prometheus::Error> {
        let mut text = String::new();
        let mut has_header = false;
        for (index, family) in self.families.iter().enumerate() {
            has_header = index == 0 && self.is_continued;
            if family.get_metric().is_empty() {
                continue;
            }
            TextEncoder::new().encode_utf8(std::slice::from_ref(family), &mut text)?;
            if has_header {
                // The format allows the `# HELP` and `# TYPE` lines only once.
                text.drain(
                    ..text
                        .split_inclusive('\n')
                        .take(2)
                        .map(str::len)
                        .sum::<usize>(),
                );
            }
            has_header = true;
        }
        self.is_continued = has_header;
        self.samples = 0;
        self.families.drain(..self.families.len().saturating_sub(1));
        if let Some(current) = self.families.first_mut() {
            current.mut_metric().clear();
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_add_up_to_the_whole_page() {
        let page = |encodes_after: &dyn Fn(usize) -> bool| {
            let mut families = Families::new("a_");
            let mut text = String::new();
            for step in 0..6 {
                match step {
                    0 => families.family(&Family::gauge("first", "1")),
                    3 => families.family(&Family::gauge("empty", "2")),
                    4 => families.family(&Family::counter("last", "3")),
                    _ => families.sample(&[("queue", "\"")], step as f64),
                }
                if encodes_after(step) {
                    text += &families.encode().unwrap();
                }
            }
            text + &families.encode().unwrap()
        };
        let whole = "# HELP a_first 1\n# TYPE a_first gauge\na_first{queue=\"\\\"\"} 1\na_first{queue=\"\\\"\"} 2\n\
                     # HELP a_last 3\n# TYPE a_last counter\na_last{queue=\"\\\"\"} 5\n";
        for cuts in 0..1 << 6 {
            assert_eq!(page(&|step| cuts >> step & 1 == 1), whole, "{cuts:b}");
        }
    }

    #[test]
    fn buckets_of_a_histogram_are_cumulative() {
        let mut families = Families::new("");
        families.histogram(
            &Family::histogram("h", "i"),
            &[("p", "q")],
            &[10, 20],
            &[1, 2, 4],
            99.0,
        );
        let lines = "h_bucket{p=\"q\",le=\"10\"} 1\nh_bucket{p=\"q\",le=\"20\"} 3\nh_bucket{p=\"q\",le=\"+Inf\"} 7\n\
                     h_sum{p=\"q\"} 99\nh_count{p=\"q\"} 7\n";
        assert_eq!(
            families.encode().unwrap(),
            format!("# HELP h i\n# TYPE h histogram\n{lines}")
        );
    }
}
