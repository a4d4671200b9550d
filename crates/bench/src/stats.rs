//! The median, its confidence interval, and percentiles.

fn sorted(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    sorted
}

/// Returns the median. For an even count it is the mean of the two middle values.
pub fn median(values: &[f64]) -> Option<f64> {
    let sorted = sorted(values);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        n if n % 2 == 1 => Some(sorted[middle]),
        _ => Some((sorted[middle - 1] + sorted[middle]) / 2.0),
    }
}

/// Returns the 95 % confidence interval of the median, or `None` for fewer than eight values.
///
/// The number of values below the true median is binomial with p = 1/2, so its standard deviation is `√n / 2`.
pub fn median_interval(values: &[f64]) -> Option<(f64, f64)> {
    let sorted = sorted(values);
    let count = sorted.len() as f64;
    let rank = ((count - 1.96 * count.sqrt()) / 2.0) as usize;
    let low = *sorted.get(rank.checked_sub(1)?)?;
    Some((low, sorted[sorted.len() - rank]))
}

/// Returns the smallest value that at least `percent` of the values do not exceed (nearest rank).
pub fn percentile(values: &[f64], percent: f64) -> Option<f64> {
    let sorted = sorted(values);
    let rank = (percent / 100.0 * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_interval_of_100_values_spans_ranks_40_to_61() {
        let values: Vec<f64> = (1..=100).rev().map(f64::from).collect();
        assert_eq!(median_interval(&values), Some((40.0, 61.0)));
        assert_eq!(median_interval(&values[..8]), Some((93.0, 100.0)));
        assert_eq!((median_interval(&values[..7]), median_interval(&[])), (None, None));
    }

    #[test]
    fn median_and_percentiles_of_100_values() {
        let values: Vec<f64> = (1..=100).rev().map(f64::from).collect();
        assert_eq!(median(&values), Some(50.5));
        assert_eq!(median(&values[..3]), Some(99.0));
        assert_eq!(percentile(&values, 99.0), Some(99.0));
        assert_eq!(percentile(&values, 50.0), Some(50.0));
        assert_eq!(percentile(&values[..1], 99.0), Some(100.0));
        assert_eq!((median(&[]), percentile(&[], 99.0)), (None, None));
    }
}
