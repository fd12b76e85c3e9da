//! The plots of the overview as inline SVG.
//!
//! Both axes run from 0 to 1 and get three labels, so no value of a record reaches the arithmetic
//! of the plotting library. The colours here only mark elements for the style sheet, which has a
//! light and a dark palette.

use maud::{Html, html};
use plotters::prelude::{
    AreaSeries, ChartBuilder, Circle, Color, IntoDrawingArea, LineSeries, RGBColor, Rectangle,
    SVGBackend, TRANSPARENT,
};

const GRID: RGBColor = RGBColor(0, 0, 0x10);

/// The first colour of [`Plot::bands`].
const BAND_COLOURS: u8 = 0x20;

/// What one plot shows, in coordinates from 0 to 1.
#[derive(Debug, Default)]
pub(crate) struct Plot {
    pub(crate) x_labels: [String; 3],
    pub(crate) y_labels: [String; 3],
    /// Lines, each in the next colour.
    pub(crate) lines: Vec<Vec<(f64, f64)>>,
    pub(crate) is_filled: bool,
    /// Start, end and colour of areas that have the full height.
    pub(crate) bands: Vec<(f64, f64, u8)>,
}

impl Plot {
    /// `description` is for those who do not see the plot.
    pub(crate) fn render(&self, description: &str) -> Html {
        let mut svg = String::new();
        match self.draw(&mut svg) {
            // The library escapes its text, and the labels are our own numbers.
            Some(()) => {
                html! { div.plot role="img" aria-label=(description) { (Html::from_already_escaped(svg)) } }
            }
            None => html! { p.note { "The plot could not be drawn." } },
        }
    }

    fn draw(&self, svg: &mut String) -> Option<()> {
        let area = SVGBackend::with_string(svg, (360, 140)).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(10)
            .margin_right(16)
            .x_label_area_size(22)
            .y_label_area_size(56)
            .build_cartesian_2d(0.0_f64..1.0, 0.0_f64..1.0)
            .ok()?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID)
            .axis_style(TRANSPARENT)
            .set_all_tick_mark_size(3)
            .x_labels(3)
            .y_labels(3)
            .x_label_formatter(&|x| label(&self.x_labels, *x))
            .y_label_formatter(&|y| label(&self.y_labels, *y))
            .draw()
            .ok()?;
        let bands = self.bands.iter().map(|(start, end, colour)| {
            let style = RGBColor(0, 0, BAND_COLOURS + colour).filled();
            Rectangle::new([(*start, 0.0), (*end, 1.0)], style)
        });
        chart.draw_series(bands).ok()?;
        for (number, line) in (1..=u8::MAX).zip(&self.lines) {
            let (colour, points) = (RGBColor(0, 0, number), line.iter().copied());
            if self.is_filled {
                chart
                    .draw_series(AreaSeries::new(points.clone(), 0.0, colour))
                    .ok()?;
            }
            chart.draw_series(LineSeries::new(points, colour)).ok()?;
            let newest = line
                .last()
                .map(|point| Circle::new(*point, 3, colour.filled()));
            chart.draw_series(newest).ok()?;
        }
        area.present().ok()
    }
}

fn label([start, middle, end]: &[String; 3], position: f64) -> String {
    match position {
        ..0.25 => start.clone(),
        ..0.75 => middle.clone(),
        _ => end.clone(),
    }
}

/// The next number at or above a positive one whose half is also easy to read.
pub(crate) fn round_up(number: f64) -> f64 {
    let power = 10_f64.powf(number.log10().floor());
    let steps = [1.0, 2.0, 3.0, 4.0, 6.0, 8.0].map(|step| step * power);
    steps
        .into_iter()
        .find(|step| *step >= number)
        .unwrap_or(10.0 * power)
}
