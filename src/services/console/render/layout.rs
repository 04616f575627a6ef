//! The page frame and the components that pages share. Templates escape every interpolated value.

use maud::{DOCTYPE, Markup, html};

use crate::admission::viewer::Viewer;

/// A section in the console's navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Overview,
    Topics,
    Schemas,
    Tables,
    Groups,
    Transactions,
    Brokers,
    Links,
    Clients,
    Access,
}

const SECTIONS: [(Section, &str, &str); 10] = [
    (Section::Overview, "Overview", "/console"),
    (Section::Topics, "Topics", "/console/topics"),
    (Section::Schemas, "Schemas", "/console/schemas"),
    (Section::Tables, "Tables", "/console/tables"),
    (Section::Groups, "Groups", "/console/groups"),
    (
        Section::Transactions,
        "Transactions",
        crate::transactions::PATH,
    ),
    (Section::Brokers, "Brokers", "/console/brokers"),
    (Section::Links, "Links", "/console/links"),
    (Section::Clients, "Clients", "/console/clients"),
    (Section::Access, "Access", "/console/access"),
];

/// Renders a complete page. `title` is also its heading.
pub(crate) fn page(viewer: &Viewer, here: Section, title: &str, body: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · dohle" }
                link rel="icon" href="/console/icon.svg" type="image/svg+xml";
                (crate::assets::head_elements())
            }
            body {
                a.skip href="#main" { "Skip to content" }
                header.top {
                    a.brand href="/console" { img src="/console/icon.svg" alt="" width="24" height="24"; "dohle" }
                    nav aria-label="Sections" {
                        @for (section, name, href) in SECTIONS {
                            a href=(href) aria-current=[(section == here).then_some("page")] { (name) }
                        }
                    }
                    button.zone type="button" title="Switch between local time and UTC" hidden {}
                    @if let Some(name) = viewer.name() { span.who title="Logged in as" { (name) } }
                    @if viewer.has_session() { form method="post" action="/console/logout" { button { "Log out" } } }
                }
                p.note id="done" role="status" { "The change was applied." }
                main #main { h1 { (title) } (body) }
            }
        }
    }
}

/// The severity of a status, which selects its color.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Good,
    Warn,
    Bad,
}

impl Tone {
    fn class(self) -> &'static str {
        match self {
            Self::Plain => "badge",
            Self::Good => "badge good",
            Self::Warn => "badge warn",
            Self::Bad => "badge bad",
        }
    }

    /// The tone for a count of problems.
    pub(crate) fn of_problems(count: usize) -> Self {
        match count {
            0 => Self::Plain,
            _ => Self::Bad,
        }
    }
}

pub(crate) fn badge(tone: Tone, text: &str) -> Markup {
    html! { span class=(tone.class()) { (text) } }
}

/// A number with a label below it. `field` names the value in the page's JSON from which `live.js` updates the number.
pub(crate) fn tile(name: &str, value: &str, tone: Tone, field: &str) -> Markup {
    let class = match tone {
        Tone::Plain => "tile",
        Tone::Good => "tile good",
        Tone::Warn => "tile warn",
        Tone::Bad => "tile bad",
    };
    let field = (!field.is_empty()).then_some(field);
    html! { div class=(class) { dd data-field=[field] { (value) } dt { (name) } } }
}

/// A count of problems, highlighted unless it is zero.
pub(crate) fn trouble(count: usize) -> Markup {
    html! { @if count > 0 { strong.bad { (grouped(count)) } } @else { span.quiet { "0" } } }
}

/// A live tile for a count of problems, highlighted whenever it is not zero.
pub(crate) fn problem_tile(name: &str, count: usize, field: &str) -> Markup {
    let class = if count > 0 { "tile bad" } else { "tile" };
    html! { div class=(class) data-trouble { dd data-field=(field) { (grouped(count)) } dt { (name) } } }
}

/// The placeholder for an empty list, with a hint about the likely cause.
pub(crate) fn empty(what: &str, hint: &str) -> Markup {
    html! { div.empty { p { strong { (what) } } p { (hint) } } }
}

/// A form to search by name, filled with the current query.
pub(crate) fn finder(hint: &str, find: &str) -> Markup {
    html! {
        form.finder role="search" {
            input type="search" name="find" value=(find) placeholder=(hint) aria-label=(hint) data-shortcut="/";
            button { "Find" }
        }
    }
}

/// Whether a search for `find` lists `name`. Case is ignored.
pub(crate) fn is_found(name: &str, find: &str) -> bool {
    find.is_empty() || name.to_lowercase().contains(&find.to_lowercase())
}

/// A link to the next page of a long list.
pub(crate) fn more(find: &str, next: Option<&String>) -> Markup {
    html! {
        @if let Some(next) = next {
            form.more {
                input type="hidden" name="find" value=(find);
                input type="hidden" name="from" value=(next);
                button { "Next page, starting at " (next) }
            }
        }
    }
}

/// Formats a number with thousands separators: `1,234,567`.
pub(crate) fn grouped(number: impl ToString) -> String {
    let digits = number.to_string();
    let (sign, digits) = match digits.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", digits.as_str()),
    };
    let mut text = String::from(sign);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

pub(crate) fn or_dash<T: ToString>(number: Option<T>) -> String {
    number.map_or_else(|| "–".to_owned(), grouped)
}

/// Formats a size: `1.4 GB`.
pub(crate) fn bytes(count: f64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    let mut left = count;
    let mut units = UNITS.iter();
    let mut unit = units.next();
    while left >= 999.5
        && let Some(next) = units.next()
    {
        left /= 1000.0;
        unit = Some(next);
    }
    let digits = usize::from(left < 99.5 && unit != UNITS.first());
    format!("{left:.digits$} {}", unit.unwrap_or(&"B"))
}

/// Encodes a name as one path segment. Browsers treat a segment of only dots as a relative path, however it is encoded.
pub(crate) fn segment(name: &str) -> String {
    dohle_base::percent::encode_segment(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_as_people_read_them() {
        let table = [
            (0, "0"),
            (999, "999"),
            (1000, "1,000"),
            (-1_234_567, "-1,234,567"),
        ];
        for (number, expected) in table {
            assert_eq!(grouped(number), expected);
        }
        let table = [
            (0.0, "0 B"),
            (999.0, "999 B"),
            (1000.0, "1.0 kB"),
            (1_440_000.0, "1.4 MB"),
            (250e9, "250 GB"),
            (4e15, "4000 TB"),
        ];
        for (count, expected) in table {
            assert_eq!(bytes(count), expected);
        }
    }

    #[test]
    fn a_name_stays_one_part_of_a_path() {
        for (name, expected) in [
            ("orders.v2", "orders.v2"),
            ("a/b?c#d", "a%2Fb%3Fc%23d"),
            ("../ö \"<", "..%2F%C3%B6%20%22%3C"),
            ("..", "%2E%2E"),
        ] {
            assert_eq!(segment(name), expected);
        }
    }
}
