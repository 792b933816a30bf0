//! Writer for Prometheus' text format 0.0.4. Each family has its `# HELP` and `# TYPE` lines
//! followed by all samples.

use std::fmt::Write as _;

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A value that only grows until the process ends.
    Counter,
    /// A value that rises and falls.
    Gauge,
    /// Counts by upper bound.
    Histogram,
}

/// The name of a metric without its prefix, its type, and its help text.
#[derive(Debug, Clone, Copy)]
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) help: &'static str,
}

impl Family {
    pub(super) const fn counter(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            kind: Kind::Counter,
            help,
        }
    }

    pub(super) const fn gauge(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            kind: Kind::Gauge,
            help,
        }
    }
}

/// Writes metrics. `prefix`: the common prefix of their names.
#[derive(Debug)]
pub(super) struct TextWriter {
    prefix: &'static str,
    bytes: String,
}

impl TextWriter {
    pub(super) const fn new(prefix: &'static str) -> Self {
        Self {
            prefix,
            bytes: String::new(),
        }
    }

    /// Sets the prefix of the next families, and returns the previous one.
    pub(super) fn replace_prefix(&mut self, prefix: &'static str) -> &'static str {
        std::mem::replace(&mut self.prefix, prefix)
    }

    /// Writes the header of a family.
    pub(super) fn family(&mut self, family: &Family) {
        let Family { name, kind, help } = family;
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let prefix = self.prefix;
        // Writing to a string cannot fail.
        let _ = write!(
            self.bytes,
            "# HELP {prefix}{name} {help}\n# TYPE {prefix}{name} {kind}\n"
        );
    }

    /// Writes a sample of the current family.
    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.bytes.push_str(self.prefix);
        self.bytes.push_str(name);
        for (index, (label, value)) in labels.iter().enumerate() {
            self.bytes.push(if index == 0 { '{' } else { ',' });
            self.bytes.push_str(label);
            self.bytes.push_str("=\"");
            self.escaped(value);
            self.bytes.push('"');
        }
        if !labels.is_empty() {
            self.bytes.push('}');
        }
        let _ = writeln!(self.bytes, " {value}");
    }

    /// Writes a family with one sample.
    pub(super) fn one(&mut self, family: &Family, labels: &[(&str, &str)], value: f64) {
        self.family(family);
        self.sample(family.name, labels, value);
    }

    /// Writes a histogram for one set of labels. `counts`: the number of values in each bucket,
    /// with one more bucket for the values above the last bound.
    pub(super) fn histogram(
        &mut self,
        family: &Family,
        labels: &[(&str, &str)],
        bounds: &[u64],
        counts: &[u64],
        sum: f64,
    ) {
        self.family(family);
        let mut total = 0;
        let name = format!("{}_bucket", family.name);
        for (index, count) in counts.iter().enumerate() {
            total += count;
            let bound = bounds
                .get(index)
                .map_or_else(|| String::from("+Inf"), u64::to_string);
            let labels: Vec<_> = labels
                .iter()
                .copied()
                .chain([("le", bound.as_str())])
                .collect();
            self.sample(&name, &labels, total as f64);
        }
        self.sample(&format!("{}_sum", family.name), labels, sum);
        self.sample(&format!("{}_count", family.name), labels, total as f64);
    }

    /// Appends text that already has this format.
    pub(super) fn append(&mut self, text: &str) {
        self.bytes.push_str(text);
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Removes and returns the written text.
    pub(super) fn take(&mut self) -> String {
        std::mem::take(&mut self.bytes)
    }

    fn escaped(&mut self, value: &str) {
        for character in value.chars() {
            match character {
                '\\' => self.bytes.push_str("\\\\"),
                '"' => self.bytes.push_str("\\\""),
                '\n' => self.bytes.push_str("\\n"),
                other => self.bytes.push(other),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped() {
        let mut text = TextWriter::new("a_");
        text.one(
            &Family::gauge("b", "c"),
            &[("queue", "one\"} 1\n\\"), ("vhost", "/")],
            2.5,
        );
        assert_eq!(
            text.take(),
            "# HELP a_b c\n# TYPE a_b gauge\na_b{queue=\"one\\\"} 1\\n\\\\\",vhost=\"/\"} 2.5\n"
        );
    }

    #[test]
    fn buckets_of_a_histogram_are_cumulative() {
        let mut text = TextWriter::new("");
        let family = Family {
            name: "h",
            kind: Kind::Histogram,
            help: "i",
        };
        text.histogram(&family, &[("p", "q")], &[10, 20], &[1, 2, 4], 99.0);
        let lines = "h_bucket{p=\"q\",le=\"10\"} 1\nh_bucket{p=\"q\",le=\"20\"} 3\nh_bucket{p=\"q\",le=\"+Inf\"} 7\n\
                     h_sum{p=\"q\"} 99\nh_count{p=\"q\"} 7\n";
        assert_eq!(
            text.take(),
            format!("# HELP h i\n# TYPE h histogram\n{lines}")
        );
    }

    #[test]
    fn whole_numbers_have_no_fraction() {
        let mut text = TextWriter::new("");
        text.sample("n", &[], 123_456_789_012.0);
        assert_eq!(text.take(), "n 123456789012\n");
    }
}
