//! The plot of the headline, for the manual: a bar for each ratio.

use std::error::Error;
use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::Ratio;

const FASTER: RGBColor = RGBColor(0xE8, 0x59, 0x0C);
const SLOWER: RGBColor = RGBColor(0x8C, 0x96, 0xA3);

/// Writes an SVG with a panel for each label.
pub(super) fn write(path: &Path, panels: &[(&str, Vec<Ratio>)]) -> Result<(), Box<dyn Error>> {
    let page = SVGBackend::new(path, (460 * panels.len() as u32, 400)).into_drawing_area();
    page.fill(&WHITE)?;
    let all = panels.iter().flat_map(|(_, ratios)| ratios);
    let end = all.map(|ratio| ratio.value).fold(1.0, f64::max) * 1.15;
    for (area, (label, ratios)) in page.split_evenly((1, panels.len())).iter().zip(panels) {
        // The vertical axis begins at the bottom.
        let ratios: Vec<_> = ratios.iter().rev().collect();
        let top = ratios.len() as f64 - 0.5;
        let mut chart = ChartBuilder::on(area)
            .caption(label, ("sans-serif", 18))
            .margin(8)
            .x_label_area_size(40)
            .y_label_area_size(170)
            .build_cartesian_2d(0.0..end, -0.5..top)?;
        #[expect(clippy::cast_sign_loss, reason = "labels are at whole numbers from 0")]
        let name = |at: &f64| {
            let ratio = ratios[at.round() as usize];
            format!("{}, {}", ratio.routing, ratio.case)
        };
        chart
            .configure_mesh()
            .disable_mesh()
            .label_style(("sans-serif", 14))
            .x_labels(6)
            .x_desc("the peer's time over that of tenure")
            .y_labels(ratios.len())
            .y_label_formatter(&name)
            .draw()?;
        chart.draw_series([PathElement::new([(1.0, -0.5), (1.0, top)], BLACK.mix(0.4))])?;
        let beside = TextStyle::from(("sans-serif", 13)).pos(Pos::new(HPos::Left, VPos::Center));
        for (at, &&Ratio { value, .. }) in ratios.iter().enumerate() {
            let (at, colour) = (at as f64, if value < 1.0 { SLOWER } else { FASTER });
            let corners = [(0.0, at - 0.35), (value, at + 0.35)];
            chart.draw_series([Rectangle::new(corners, colour.filled())])?;
            let place = (value + end / 100.0, at);
            chart.draw_series([Text::new(format!("{value:.2}"), place, beside.clone())])?;
        }
    }
    Ok(page.present()?)
}
