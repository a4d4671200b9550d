//! Median, how sure it is, and percentile.

fn sorted(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    sorted
}

/// The middle of the values; of an even number of them the mean of the two in the middle.
pub fn median(values: &[f64]) -> Option<f64> {
    let sorted = sorted(values);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        n if n % 2 == 1 => Some(sorted[middle]),
        _ => Some((sorted[middle - 1] + sorted[middle]) / 2.0),
    }
}

/// Between which of the values the true median lies, 95 times in 100. Fewer than eight values do not tell.
///
/// Each value is below it as often as a coin shows heads, so their number deviates from the half by `√n / 2`.
pub fn median_interval(values: &[f64]) -> Option<(f64, f64)> {
    let sorted = sorted(values);
    let count = sorted.len() as f64;
    let rank = ((count - 1.96 * count.sqrt()) / 2.0) as usize;
    let low = *sorted.get(rank.checked_sub(1)?)?;
    Some((low, sorted[sorted.len() - rank]))
}

/// The smallest value that at least `percent` of them do not exceed (nearest rank).
pub fn percentile(values: &[f64], percent: f64) -> Option<f64> {
    let sorted = sorted(values);
    let rank = (percent / 100.0 * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_100_lies_between_the_40th_and_the_61st() {
        let values: Vec<f64> = (1..=100).rev().map(f64::from).collect();
        assert_eq!(median_interval(&values), Some((40.0, 61.0)));
        assert_eq!(median_interval(&values[..8]), Some((93.0, 100.0)));
        assert_eq!((median_interval(&values[..7]), median_interval(&[])), (None, None));
    }

    #[test]
    fn the_middle_and_the_99th_of_100() {
        let values: Vec<f64> = (1..=100).rev().map(f64::from).collect();
        assert_eq!(median(&values), Some(50.5));
        assert_eq!(median(&values[..3]), Some(99.0));
        assert_eq!(percentile(&values, 99.0), Some(99.0));
        assert_eq!(percentile(&values, 50.0), Some(50.0));
        assert_eq!(percentile(&values[..1], 99.0), Some(100.0));
        assert_eq!((median(&[]), percentile(&[], 99.0)), (None, None));
    }
}
