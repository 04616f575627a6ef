//! Prints tables like the newer Kafka tools: tab-separated columns, each padded to its widest cell.

pub fn tabs(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<String> = head.iter().map(|name| (*name).to_owned()).collect();
    let lines = std::iter::once(&head).chain(rows);
    let mut widths = vec![0; head.len()];
    for line in lines.clone() {
        for (width, cell) in widths.iter_mut().zip(line) {
            *width = cell.chars().count().max(*width);
        }
    }
    let line = |line: &Vec<String>| {
        let cells = line.iter().zip(&widths);
        let cells: String = cells
            .map(|(cell, width)| format!("{cell:width$}\t"))
            .collect();
        cells + "\n"
    };
    lines.map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_cells() {
        let rows = [vec!["12345".to_owned(), "x".to_owned()]];
        assert_eq!(
            tabs(&["Id", "Name"], &rows),
            "Id   \tName\t\n12345\tx   \t\n"
        );
    }
}
