//! Curves of a metric over the number of clients.

use std::error::Error;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use crate::turns::{Track, quantile};

/// Of the contenders, in their order.
const COLOURS: [RGBColor; 3] = [
    RGBColor(0x00, 0x72, 0xB2),
    RGBColor(0xE8, 0x59, 0x0C),
    RGBColor(0x8C, 0x96, 0xA3),
];
const FONT: (&str, u32) = ("sans-serif", 16);

/// One chart. A curve joins the medians of a contender, and a bar spans its rounds.
pub struct Panel {
    pub(crate) title: &'static str,
    pub(crate) metric: &'static str,
    pub(crate) is_logarithmic: bool,
    /// At least one number of clients, in rising order. Each has the same contenders.
    pub(crate) points: Vec<(usize, Vec<Track>)>,
}

/// Writes an SVG with those panels, two in a row.
pub fn write(path: &Path, panels: &[Panel]) -> Result<(), Box<dyn Error>> {
    let down = panels.len().div_ceil(2);
    let page = SVGBackend::new(path, (1_000, 360 * down as u32)).into_drawing_area();
    page.fill(&WHITE)?;
    for (area, panel) in page.split_evenly((down, 2)).iter().zip(panels) {
        panel.draw(area)?;
    }
    Ok(page.present()?)
}

impl Panel {
    /// The position on the vertical axis of that quantile of the rounds.
    fn height(&self, track: &Track, share: f64) -> f64 {
        let value = quantile(&track.values(self.metric), share);
        if self.is_logarithmic {
            value.log10()
        } else {
            value
        }
    }

    fn label(&self, height: f64) -> String {
        if !self.is_logarithmic {
            format!("{height:.0}")
        } else if height.fract() == 0.0 {
            10_f64.powf(height).to_string()
        } else {
            String::new()
        }
    }

    fn draw(&self, area: &DrawingArea<SVGBackend<'_>, Shift>) -> Result<(), Box<dyn Error>> {
        let tracks = || self.points.iter().flat_map(|(_, tracks)| tracks);
        let bottom = tracks()
            .map(|track| self.height(track, 0.0))
            .fold(0.0, f64::min);
        let top = tracks()
            .map(|track| self.height(track, 1.0))
            .fold(1.0, f64::max);
        let (most, contenders) = self.points.last().expect("a point");
        let mut chart = ChartBuilder::on(area)
            .caption(format!("{}: {}", self.title, self.metric), (FONT.0, 20))
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(56)
            .build_cartesian_2d(0..most + 2, bottom.floor()..(top * 1.05).ceil())?;
        chart
            .configure_mesh()
            .max_light_lines(1)
            .light_line_style(TRANSPARENT)
            .bold_line_style(BLACK.mix(0.1))
            .label_style(FONT)
            .x_desc("clients")
            .y_labels(7)
            .y_label_formatter(&|height| self.label(*height))
            .draw()?;
        for (at, contender) in contenders.iter().enumerate() {
            let colour = COLOURS[at % COLOURS.len()];
            let mut curve = vec![];
            for (clients, tracks) in &self.points {
                let point = |share| (*clients, self.height(&tracks[at], share));
                chart.draw_series([PathElement::new([point(0.0), point(1.0)], colour)])?;
                chart.draw_series([Circle::new(point(0.5), 3, colour.filled())])?;
                curve.push(point(0.5));
            }
            let line = colour.stroke_width(2);
            chart
                .draw_series([PathElement::new(curve, line)])?
                .label(contender.name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], line));
        }
        // Latencies rise, so this corner of their panel is free.
        if self.is_logarithmic {
            let mut legend = chart.configure_series_labels();
            legend
                .position(SeriesLabelPosition::LowerRight)
                .label_font(FONT)
                .draw()?;
        }
        Ok(())
    }
}
