//! The chart `benchmarks.svg`: a panel for each main result, with Warren and its strongest rival.
//!
//! Every axis is linear and starts at zero. A bar is the median, and a dot is a run.

use std::fmt::Write;

use anyhow::Result;

use crate::report::{Comparison, Series, number, whole};
use crate::results::{Metric, Run};
use crate::scenario::Scenario;

/// The results in the chart. The choice is fixed, so that it doesn't depend on who wins.
const PANELS: [(Scenario, Metric); 10] = [
    (Scenario::Throughput, Metric::MessagesPerSecond),
    (Scenario::PerfTest, Metric::MessagesPerSecond),
    (Scenario::Tls, Metric::MessagesPerSecond),
    (Scenario::Workers, Metric::MessagesPerSecond),
    (Scenario::Latency, Metric::DeliveryP999Ms),
    (Scenario::ColdBacklog, Metric::MemoryMb),
    (Scenario::ColdBacklog, Metric::FirstMessageSeconds),
    (Scenario::ColdBacklog, Metric::DrainPerSecond),
    (Scenario::ClusterThroughput, Metric::MessagesPerSecond),
    (Scenario::Failover, Metric::ConfirmPauseSeconds),
];

const PANEL_WIDTH: usize = 410;
const PANEL_HEIGHT: usize = 122;
const MARGIN: usize = 20;
/// Height of the legend above the panels.
const TOP: usize = 48;
/// Position of zero in a panel, and length of the axis.
const AXIS_START: f64 = 72.0;
const AXIS_LEN: f64 = 246.0;

/// The chart has its own background, because a page's theme can differ from the one that the browser prefers.
const STYLE: &str = "text{font:13px system-ui,sans-serif;fill:#1f2328}.title{font-weight:600}.note{font-size:11px;fill:#59636e}\
    .back{fill:#fff}.grid{stroke:#d1d9e0}.warren{fill:#6aa9f0}.rival{fill:#b7bfc8}circle{fill:#1f2328}\
    @media(prefers-color-scheme:dark){text,circle{fill:#f0f6fc}.note{fill:#9198a1}\
    .back{fill:#0d1117}.grid{stroke:#3d444d}.warren{fill:#1f6feb}.rival{fill:#59636e}}";

/// Returns the chart.
///
/// # Errors
/// Never, in practice: it only writes to a string.
pub(crate) fn chart(runs: &[Run]) -> Result<String> {
    let comparisons = Comparison::all(runs);
    let panels: Vec<_> = comparisons
        .iter()
        .filter(|comparison| PANELS.contains(&(comparison.scenario, comparison.metric)))
        .filter_map(|comparison| Some((comparison, comparison.duel()?)))
        .collect();
    let width = MARGIN + 2 * PANEL_WIDTH;
    let height = TOP + panels.len().div_ceil(2) * PANEL_HEIGHT;
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">
<style>{STYLE}</style>
<rect class="back" width="{width}" height="{height}" rx="6"/>
<text x="{MARGIN}" y="26">Warren and the strongest rival that we measured in each test. Bars are medians, and dots are single runs.</text>
"#
    );
    for (position, (comparison, (warren, rival))) in panels.into_iter().enumerate() {
        let x = MARGIN + position % 2 * PANEL_WIDTH;
        let y = TOP + position / 2 * PANEL_HEIGHT;
        writeln!(svg, r#"<g transform="translate({x} {y})">"#)?;
        panel(&mut svg, comparison, warren, rival)?;
        writeln!(svg, "</g>")?;
    }
    Ok(svg + "</svg>\n")
}

fn panel(svg: &mut String, comparison: &Comparison, warren: &Series, rival: &Series) -> Result<()> {
    let better = if comparison.is_higher_better() {
        "higher"
    } else {
        "lower"
    };
    writeln!(
        svg,
        r#"<text class="title" y="12">{}</text>"#,
        comparison.title
    )?;
    writeln!(
        svg,
        r#"<text class="note" y="28">{}, {better} is better</text>"#,
        comparison.table
    )?;

    let values = warren.values.iter().chain(&rival.values);
    let (step, steps) = ticks(values.copied().fold(f64::EPSILON, f64::max));
    let x_of = |value: f64| AXIS_START + AXIS_LEN * value / (step * f64::from(steps));
    for tick in 0..=steps {
        let value = step * f64::from(tick);
        let x = x_of(value);
        let label = if step >= 1.0 {
            whole(value as u64)
        } else {
            ((value * 1e6).round() / 1e6).to_string()
        };
        writeln!(svg, r#"<path class="grid" d="M{x:.1} 36v52"/>"#)?;
        writeln!(
            svg,
            r#"<text class="note" x="{x:.1}" y="101" text-anchor="middle">{label}</text>"#
        )?;
    }
    for (series, class, y) in [(warren, "warren", 40.0), (rival, "rival", 65.0)] {
        let median = series.median();
        let length = x_of(median) - AXIS_START;
        let baseline = y + 14.0;
        writeln!(svg, r#"<text y="{baseline}">{}</text>"#, series.product)?;
        writeln!(
            svg,
            r#"<rect class="{class}" x="{AXIS_START}" y="{y}" width="{length:.1}" height="19"/>"#
        )?;
        // Each dot has its own height, so that equal runs don't hide each other.
        let spacing = 19.0 / (series.values.len() + 1) as f64;
        for (value, place) in series.values.iter().zip(1_u32..) {
            let dot = y + spacing * f64::from(place);
            writeln!(
                svg,
                r#"<circle cx="{:.1}" cy="{dot:.1}" r="2.2"/>"#,
                x_of(*value)
            )?;
        }
        let x = AXIS_START + AXIS_LEN + 10.0;
        writeln!(
            svg,
            r#"<text x="{x}" y="{baseline}">{}</text>"#,
            number(median)
        )?;
    }
    Ok(())
}

/// Returns a round distance between ticks, and the number of such steps, at most four, that covers `largest`.
fn ticks(largest: f64) -> (f64, u32) {
    let magnitude = 10_f64.powf((largest / 4.0).log10().floor());
    let mut steps = [1.0, 2.0, 5.0].into_iter().map(|factor| factor * magnitude);
    let step = steps
        .find(|step| step * 4.0 >= largest)
        .unwrap_or(10.0 * magnitude);
    (step, (largest / step).ceil() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_covers_the_largest_value_in_round_steps() {
        assert_eq!(ticks(89_004.0), (50_000.0, 2));
        assert_eq!(ticks(400.0), (100.0, 4));
        assert_eq!(ticks(21.0), (10.0, 3));
    }
}
