//! Draws the samples and faults of a soak as one SVG.

use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use plotters::prelude::*;

use super::nemesis::{Fault, Role};
use super::samples::{PANELS, Sample};

const WIDTH: u32 = 1_100;
const PANEL_HEIGHT: u32 = 170;
const FONT: (&str, u32) = ("sans-serif", 15);
const COLOURS: [RGBColor; 3] = [
    RGBColor(15, 118, 110),
    RGBColor(217, 119, 6),
    RGBColor(79, 70, 229),
];

/// The rows of the panel of faults, from the bottom up. See [`row`].
const ROWS: [&str; 6] = [
    "client",
    "volume",
    "partition",
    "pause",
    "restart",
    "kill -9",
];

fn row(fault: Fault) -> f64 {
    match fault {
        Fault::KillSidecar | Fault::KillWorker => 0.0,
        Fault::LoseVolume | Fault::CorruptVolume => 1.0,
        Fault::Partition(_) => 2.0,
        Fault::Pause(_) => 3.0,
        Fault::Restart(_) | Fault::TransferLeadership => 4.0,
        Fault::Kill(_) | Fault::KillAll => 5.0,
    }
}

/// Writes the plot to `path`. `judged` is the period, in seconds, in which the measurements must level off.
pub(super) fn draw(
    path: &Path,
    samples: &[Sample],
    faults: &[(f64, Fault)],
    judged: &Range<f64>,
) -> Result<()> {
    let rows = PANELS.len() + 1;
    let root = SVGBackend::new(path, (WIDTH, PANEL_HEIGHT * rows as u32)).into_drawing_area();
    root.fill(&WHITE)?;
    let areas = root.split_evenly((rows, 1));
    let minutes = samples.last().map_or(1.0, |last| last.seconds / 60.0);
    let chart = |row: usize, title: &str, range: Range<f64>, label: &dyn Fn(&f64) -> String| {
        let mut chart = ChartBuilder::on(&areas[row])
            .caption(title, FONT)
            .margin(6)
            .margin_right(30)
            .x_label_area_size(20)
            .y_label_area_size(70)
            .build_cartesian_2d(0.0..minutes, range.clone())?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(BLACK.mix(0.08))
            .label_style(FONT)
            .x_label_formatter(&|minute| format!("{} min", (minute * 100.0).round() / 100.0))
            .y_labels(7)
            .y_label_formatter(label)
            .draw()?;
        let corners = [
            (judged.start / 60.0, range.start),
            (judged.end / 60.0, range.end),
        ];
        chart.draw_series([Rectangle::new(corners, BLACK.mix(0.05).filled())])?;
        anyhow::Ok(chart)
    };

    let title = "Faults (red: the leader or all nodes). In the shaded period, the measurements must level off.";
    let name = |row: &f64| ROWS[*row as usize].to_owned();
    chart(0, title, -0.5..5.5, &name)?.draw_series(faults.iter().map(|(seconds, fault)| {
        use Fault::{Kill, KillAll, Partition, Pause, Restart, TransferLeadership};
        let colour = match fault {
            Kill(Role::Leader) | Restart(Role::Leader) | Pause(Role::Leader) => RED,
            Partition(Role::Leader) | KillAll | TransferLeadership => RED,
            _ => BLACK,
        };
        Circle::new((seconds / 60.0, row(*fault)), 3, colour.filled())
    }))?;

    for (index, panel) in PANELS.iter().enumerate() {
        let height = |value: f64| {
            if panel.is_logarithmic {
                value.log10()
            } else {
                value
            }
        };
        let label = |height: &f64| {
            let value = if panel.is_logarithmic {
                10_f64.powf(*height)
            } else {
                *height
            };
            format!("{}", (value * 10.0).round() / 10.0)
        };
        let values = samples.iter().flat_map(|it| &it.values[index]).flatten();
        let heights = values.copied().map(height);
        let range = heights.clone().fold(0.0, f64::min)..heights.fold(1.0, f64::max) * 1.05;
        let mut chart = chart(index + 1, panel.title, range, &label)?;
        for (series, (name, colour)) in panel.series.iter().zip(COLOURS).enumerate() {
            let point = |it: &Sample| Some((it.seconds / 60.0, height(it.values[index][series]?)));
            // A missing value interrupts the line.
            let parts = samples.split(|it| point(it).is_none());
            let line = |part: &[Sample]| {
                PathElement::new(Vec::from_iter(part.iter().filter_map(point)), colour)
            };
            chart
                .draw_series(parts.map(line))?
                .label(*name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour));
        }
        if panel.series.len() > 1 {
            chart
                .configure_series_labels()
                .position(SeriesLabelPosition::UpperLeft)
                .margin(4)
                .label_font(FONT)
                .background_style(WHITE.mix(0.8))
                .draw()?;
        }
    }
    Ok(root.present()?)
}
