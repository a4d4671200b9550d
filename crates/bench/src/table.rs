//! The results as a table, with workloads as rows, and engines followed by ratios as columns.

use crate::engines::EngineKind;
use crate::results::Results;

/// Formats a number with about three significant digits and thousands separators.
pub fn format_number(value: f64) -> String {
    let decimals = match value.abs() {
        a if a >= 100.0 => 0,
        a if a >= 10.0 => 1,
        a if a >= 1.0 || a == 0.0 => 2,
        _ => 3,
    };
    let text = format!("{value:.decimals$}");
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut grouped = String::new();
    for (index, digit) in whole.chars().enumerate() {
        if index > 0 && (whole.len() - index).is_multiple_of(3) && !grouped.ends_with('-') {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped + fraction
}

/// Formats the results as a Markdown table, which can be pasted into the docs.
pub fn table(results: &Results) -> String {
    let engines: Vec<EngineKind> = results.engines().collect();
    let peers = || engines.iter().filter(|kind| **kind != EngineKind::Conure);
    let mut rows = vec![vec!["workload".to_owned(), "unit".to_owned()]];
    rows[0].extend(engines.iter().map(|kind| kind.name().to_owned()));
    rows[0].extend(peers().map(|kind| format!("× {kind}")));
    for workload in results.workloads() {
        let mut row = vec![workload.name().to_owned(), workload.unit().to_owned()];
        let cell = |value: Option<f64>| value.map_or(String::new(), format_number);
        row.extend(engines.iter().map(|kind| cell(results.median(workload, *kind))));
        row.extend(peers().map(|kind| cell(results.ratio(workload, *kind))));
        rows.push(row);
    }
    render(&rows)
}

/// Formats rows as a Markdown table. The first row is the header. The first two columns are text, and the rest are
/// right-aligned numbers.
pub fn render(rows: &[Vec<String>]) -> String {
    let width = |cell: &String| cell.chars().count();
    let widths: Vec<usize> = (0..rows[0].len())
        .map(|column| rows.iter().map(|row| width(&row[column])).max().unwrap_or(0).max(2))
        .collect();
    let mut text = String::new();
    for (index, row) in rows.iter().enumerate() {
        for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
            text += &match column {
                0 | 1 => format!("| {cell:<width$} "),
                _ => format!("| {cell:>width$} "),
            };
        }
        text += "|\n";
        if index == 0 {
            for (column, width) in widths.iter().enumerate() {
                let end = if column < 2 { '-' } else { ':' };
                text += &format!("|{}{end}", "-".repeat(width + 1));
            }
            text += "|\n";
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::workloads::Workload;

    #[test]
    fn numbers_have_three_significant_digits() {
        for (value, text) in [
            (1_234_567.8, "1,234,568"),
            (123.4, "123"),
            (12.34, "12.3"),
            (1.234, "1.23"),
            (0.01234, "0.012"),
            (0.0, "0.00"),
            (-123.0, "-123"),
        ] {
            assert_eq!(format_number(value), text);
        }
    }

    #[test]
    fn columns_are_aligned() {
        let mut results = Results::new();
        results.record(0, Workload::Get1t, EngineKind::Conure, 1_500.0);
        results.record(0, Workload::Get1t, EngineKind::Btreemap, 1_000.0);
        results.record(0, Workload::LogAppend1, EngineKind::Conure, 80.0);
        let expected = "\
| workload    | unit  | conure | btreemap | × btreemap |
|-------------|-------|-------:|---------:|-----------:|
| get_1t      | ops/s |  1,500 |    1,000 |       1.50 |
| log_append1 | us    |   80.0 |          |            |
";
        assert_eq!(table(&results), expected);
    }
}
