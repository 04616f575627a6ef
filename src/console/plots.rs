//! Line charts of the last hour, rendered as fixed-size SVG that the page stretches. `live.js` redraws them with the same formula.

use maud::{Markup, html};

use crate::layout::{bytes, grouped};

const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;

/// What is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Count,
    PerSecond,
    BytesPerSecond,
    Milliseconds,
}

impl Unit {
    /// By which the live module knows it, too.
    fn name(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::PerSecond => "per-second",
            Self::BytesPerSecond => "bytes-per-second",
            Self::Milliseconds => "ms",
        }
    }

    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Self::Count => grouped(value.round()),
            Self::PerSecond if value > 0.0 && value < 10.0 => format!("{value:.1}/s"),
            Self::PerSecond => format!("{}/s", grouped(value.round())),
            Self::BytesPerSecond => format!("{}/s", bytes(value)),
            Self::Milliseconds => format!("{value:.1} ms"),
        }
    }
}

/// Through all points, the last one at the right edge and the greatest just below the upper one.
fn line(points: &[f64]) -> String {
    // One alone is a line, too.
    let points = match points {
        [one] => &[*one, *one],
        points => points,
    };
    let most = points.iter().copied().fold(0.0, f64::max);
    let step = WIDTH / (points.len().max(2) - 1) as f64;
    let places = points.iter().enumerate().map(|(at, value)| {
        let height = if most > 0.0 { value / most } else { 0.0 };
        format!(
            "{:.1},{:.1}",
            at as f64 * step,
            HEIGHT - height * (HEIGHT - 4.0) - 1.0
        )
    });
    places.collect::<Vec<_>>().join(" ")
}

/// `series` is the field of the JSON that the live module goes on with.
pub(crate) fn plot(title: &str, unit: Unit, series: &str, points: &[f64]) -> Markup {
    let most = points.iter().copied().fold(0.0, f64::max);
    let latest = points.last().copied();
    let view = format!("0 0 {WIDTH} {HEIGHT}");
    html! {
        figure.plot data-series=(series) data-unit=(unit.name()) {
            figcaption { (title) " " b data-latest { (latest.map_or_else(|| "–".to_owned(), |value| unit.show(value))) } }
            svg viewBox=(view) preserveAspectRatio="none" role="img" aria-label={ (title) ", the last hour" } {
                polyline points=(line(points)) vector-effect="non-scaling-stroke" {}
            }
            small { "peak " span data-most { (unit.show(most)) } " in the last hour" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_goes_from_edge_to_edge() {
        assert_eq!(line(&[]), "");
        assert_eq!(line(&[5.0]), "0.0,3.0 600.0,3.0");
        assert_eq!(line(&[0.0, 10.0, 5.0]), "0.0,99.0 300.0,3.0 600.0,51.0");
        assert_eq!(line(&[0.0, 0.0]), "0.0,99.0 600.0,99.0");
    }

    #[test]
    fn values_have_their_unit() {
        for (unit, value, expected) in [
            (Unit::Count, 1234.0, "1,234"),
            (Unit::PerSecond, 2.25, "2.2/s"),
            (Unit::PerSecond, 2250.0, "2,250/s"),
            (Unit::BytesPerSecond, 1_500_000.0, "1.5 MB/s"),
            (Unit::Milliseconds, 0.53, "0.5 ms"),
        ] {
            assert_eq!(unit.show(value), expected);
        }
    }
}
