//! The interactive screen of `dohle top`: its keys and its layout. Performs no I/O.

use dohle_command::terminal::plain;

use super::table::{SortKey, Table, View, fitted};

const HELP: &str = "[q]uit | [a]ll [t]opics [c]lients [g]roups | [n]ame [r]ecords [i]n [o]ut [l]ag";
/// A blank line, the heading, and the line that counts the hidden rows.
const LINES_AROUND_ROWS: usize = 3;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Dashboard {
    /// `None` shows all tables.
    view: Option<View>,
    sort: Option<SortKey>,
    is_reversed: bool,
    first_row: usize,
}

impl Dashboard {
    pub fn new(view: Option<View>, sort: Option<SortKey>) -> Self {
        Self {
            view,
            sort,
            ..Self::default()
        }
    }

    /// Handles typed bytes. Returns false to quit.
    pub fn on_input(&mut self, mut input: &[u8]) -> bool {
        loop {
            let (key, rest) = match input {
                [] => return true,
                [0x1b, b'[' | b'O', b'A', rest @ ..] => (b'k', rest),
                [0x1b, b'[' | b'O', b'B', rest @ ..] => (b'j', rest),
                // Ignore other escape sequences, whose letters must not be treated as commands.
                [0x1b, _, ..] => return true,
                [key, rest @ ..] => (key.to_ascii_lowercase(), rest),
            };
            input = rest;
            match key {
                b'q' | 0x04 => return false,
                b'a' => self.show(None),
                b't' => self.show(Some(View::Topics)),
                b'c' => self.show(Some(View::Clients)),
                b'g' => self.show(Some(View::Groups)),
                b'n' => self.sort_by(SortKey::Name),
                b'r' => self.sort_by(SortKey::Records),
                b'i' => self.sort_by(SortKey::In),
                b'o' => self.sort_by(SortKey::Out),
                b'l' => self.sort_by(SortKey::Lag),
                b'j' => self.first_row += 1,
                b'k' => self.first_row = self.first_row.saturating_sub(1),
                _ => {}
            }
        }
    }

    fn show(&mut self, view: Option<View>) {
        (self.view, self.first_row) = (view, 0);
    }

    fn sort_by(&mut self, key: SortKey) {
        self.is_reversed = self.sort == Some(key) && !self.is_reversed;
        (self.sort, self.first_row) = (Some(key), 0);
    }

    /// The lines of a window. `header` is the title and the warnings.
    pub fn render(
        &mut self,
        header: &[String],
        tables: &mut [Table],
        width: usize,
        height: usize,
    ) -> Vec<String> {
        let mut lines: Vec<String> = header.iter().map(|line| plain(line)).collect();
        let is_shown = |table: &&mut Table| self.view.is_none_or(|view| view == table.view);
        let tables: Vec<&mut Table> = tables.iter_mut().filter(is_shown).collect();
        let needed: Vec<usize> = tables.iter().map(|table| table.rows.len()).collect();
        let fixed = lines.len() + 1 + tables.len() * LINES_AROUND_ROWS;
        let shares = share(&needed, height.saturating_sub(fixed));
        let hidden = needed.iter().zip(&shares).map(|(all, shown)| all - shown);
        self.first_row = self.first_row.min(hidden.max().unwrap_or(0));
        for (table, shown) in tables.into_iter().zip(shares) {
            let sorted_by = table.sort(self.sort, self.is_reversed);
            let count = table.rows.len();
            let first = self.first_row.min(count - shown);
            lines.push(String::new());
            lines.extend(table.lines(first..first + shown, Some(sorted_by), Some(width)));
            if shown < count {
                lines.push(format!("({} more)", count - shown));
            }
        }
        lines.resize(height.saturating_sub(1), String::new());
        lines.push(HELP.to_owned());
        lines.iter().map(|line| fitted(line, width)).collect()
    }
}

/// Divides `available` rows evenly, but gives no table more than it needs.
fn share(needed: &[usize], mut available: usize) -> Vec<usize> {
    let mut shares = vec![0_usize; needed.len()];
    while available > 0 && shares != needed {
        for (share, needed) in shares.iter_mut().zip(needed) {
            if *share < *needed && available > 0 {
                *share += 1;
                available -= 1;
            }
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::super::table::tests::example;
    use super::*;

    #[test]
    fn keys_select_the_view_and_the_order() {
        let after = |input: &[u8]| {
            let mut dashboard = Dashboard::default();
            assert!(dashboard.on_input(input));
            (dashboard.view, dashboard.sort, dashboard.is_reversed)
        };
        assert_eq!(
            after(b"gL"),
            (Some(View::Groups), Some(SortKey::Lag), false)
        );
        assert_eq!(after(b"caii"), (None, Some(SortKey::In), true));
        assert_eq!(after(b"\x1b[C"), (None, None, false));
        assert!(!Dashboard::default().on_input(b"\x1b[Bq"));
    }

    #[test]
    fn rows_are_shared_between_tables() {
        assert_eq!(share(&[100, 1, 100], 10), [5, 1, 4]);
        assert_eq!(share(&[2, 0], 10), [2, 0]);
    }

    #[test]
    fn the_screen_fits_the_window_and_scrolls() {
        let mut tables = [example(View::Topics), example(View::Groups)];
        let header = ["title\n".to_owned()];
        for height in 1..20 {
            let lines = Dashboard::default().render(&header, &mut tables, 30, height);
            assert_eq!(lines.len(), height);
            let fits = |line: &String| line.chars().count() <= 30 && !line.contains('\n');
            assert!(lines.iter().all(fits), "{lines:?}");
        }
        let mut dashboard = Dashboard::new(Some(View::Topics), None);
        dashboard.on_input(b"jjjjjjjj");
        let lines = dashboard.render(&header, &mut tables, 80, 6);
        assert!(lines[3].starts_with("idle"), "{lines:?}");
        assert_eq!(lines[4], "(3 more)");
    }
}
