//! Bar charts of ratios to `tenure`.

pub mod curves;

use std::error::Error;
use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::real::Ratios;

const FASTER: RGBColor = RGBColor(0xE8, 0x59, 0x0C);
const SLOWER: RGBColor = RGBColor(0x8C, 0x96, 0xA3);

/// Panels side by side.
const ACROSS: usize = 3;
/// A greater ratio has a bar of this length, beside its true number.
const LONGEST: f64 = 5.0;

/// Writes an SVG with those panels, which must not be empty. `axis` describes the ratios.
pub fn write(path: &Path, axis: &str, panels: &[Ratios]) -> Result<(), Box<dyn Error>> {
    let (down, across) = (panels.len().div_ceil(ACROSS), panels.len().min(ACROSS));
    let page = SVGBackend::new(path, (460 * across as u32, 400 * down as u32)).into_drawing_area();
    page.fill(&WHITE)?;
    let all = panels.iter().flat_map(|(_, ratios)| ratios);
    let end = all
        .map(|(_, ratio)| *ratio)
        .fold(1.0, f64::max)
        .min(LONGEST)
        * 1.15;
    for (area, (title, ratios)) in page.split_evenly((down, across)).iter().zip(panels) {
        // The vertical axis begins at the bottom.
        let ratios: Vec<_> = ratios.iter().rev().collect();
        let top = ratios.len() as f64 - 0.5;
        let mut chart = ChartBuilder::on(area)
            .caption(title, ("sans-serif", 18))
            .margin(8)
            .x_label_area_size(40)
            .y_label_area_size(170)
            .build_cartesian_2d(0.0..end, -0.5..top)?;
        let name = |at: &f64| match ratios.get(at.round() as usize) {
            Some((name, _)) if at.fract() == 0.0 => name.clone(),
            _ => String::new(),
        };
        chart
            .configure_mesh()
            .disable_mesh()
            .label_style(("sans-serif", 14))
            .x_labels(6)
            .x_desc(axis)
            .y_labels(ratios.len())
            .y_label_formatter(&name)
            .draw()?;
        chart.draw_series([PathElement::new([(1.0, -0.5), (1.0, top)], BLACK.mix(0.4))])?;
        let beside = TextStyle::from(("sans-serif", 13)).pos(Pos::new(HPos::Left, VPos::Center));
        for (at, &&(_, ratio)) in ratios.iter().enumerate() {
            let (at, length) = (at as f64, ratio.min(LONGEST));
            let colour = if ratio < 1.0 { SLOWER } else { FASTER };
            let corners = [(0.0, at - 0.35), (length, at + 0.35)];
            chart.draw_series([Rectangle::new(corners, colour.filled())])?;
            let position = (length + end / 100.0, at);
            chart.draw_series([Text::new(format!("{ratio:.2}"), position, beside.clone())])?;
        }
    }
    Ok(page.present()?)
}
