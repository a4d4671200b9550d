//! Aligned tables for human-readable output.

use unicode_width::UnicodeWidthStr;

/// Maximum column width. A wider cell overflows its column instead of shifting all rows.
const MAX_COLUMN_WIDTH: usize = 48;

/// The width of each column, so that several blocks of rows can share one alignment.
pub struct Columns {
    widths: Vec<usize>,
}

impl Columns {
    /// Computes widths that fit the headings and `rows`.
    pub fn fitting<'a>(headings: &[&str], rows: impl Iterator<Item = &'a [String]>) -> Columns {
        let mut widths: Vec<usize> = headings.iter().map(|heading| width(heading)).collect();
        for row in rows {
            for (column_width, cell) in widths.iter_mut().zip(row) {
                *column_width = (*column_width).max(width(cell).min(MAX_COLUMN_WIDTH));
            }
        }
        Columns { widths }
    }

    /// Formats one row, without trailing whitespace.
    pub fn line<S: AsRef<str>>(&self, cells: &[S]) -> String {
        let mut line = String::new();
        for (cell, column_width) in cells.iter().map(AsRef::as_ref).zip(&self.widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', column_width.saturating_sub(width(cell)) + 2));
        }
        line.truncate(line.trim_end().len());
        line.push('\n');
        line
    }
}

/// Formats a whole table.
pub fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let columns = Columns::fitting(headings, rows.iter().map(Vec::as_slice));
    let mut text = columns.line(headings);
    text.extend(rows.iter().map(|row| columns.line(row)));
    text
}

/// Returns the display width in terminal columns. Characters of some scripts take two.
fn width(cell: &str) -> usize {
    cell.width()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_widest_cell_up_to_max_width() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let long = "x".repeat(MAX_COLUMN_WIDTH + 9);
        assert_eq!(
            table(&["A", "LONG", "C"], &[row(["käse", "b", "c"]), row(["", "", ""])]),
            "A     LONG  C\nkäse  b     c\n\n"
        );
        assert_eq!(
            table(&["A", "B"], &[row(["日本", "b", ""]), row(["e\u{301}", "b", ""])]),
            "A     B\n日本  b\ne\u{301}     b\n"
        );
        let text = table(&["A", "B"], &[row([&long, "b", ""]), row(["a", "b", ""])]);
        assert_eq!(text.lines().nth(2), Some(&*format!("a{}b", " ".repeat(MAX_COLUMN_WIDTH + 1))));
    }
}
