//! The search for the highest arrival rate that a system sustains within a latency limit.

use super::args::Arrivals;
use super::error::ClusterError;
use super::window::Measurement;

/// The number of bisections, which gives a resolution of 2 % of the closed-loop throughput.
const STEPS: u32 = 6;

/// The search begins with this multiple of the closed-loop throughput as its upper bound.
const HEADROOM: f64 = 1.25;

/// Returns the measurement that `arrivals` asks for. `run` measures one arrival rate, or a closed loop.
///
/// If no rate meets the limit, the result has a throughput of 0 and the latencies of the lowest rate tried.
pub async fn measure(
    arrivals: Arrivals,
    mut run: impl AsyncFnMut(Option<f64>) -> Result<Measurement, ClusterError>,
) -> Result<Measurement, ClusterError> {
    let Some(max_p99_ms) = arrivals.max_p99_ms else {
        return run(arrivals.rate.map(f64::from)).await;
    };
    let mut best = run(None).await?;
    let (mut sustained, mut excessive) = (0.0, (HEADROOM * best.ops_per_s).max(1.0));
    for _ in 0..STEPS {
        let rate = f64::midpoint(sustained, excessive);
        let measurement = run(Some(rate)).await?;
        if measurement.p99_us < f64::from(max_p99_ms) * 1_000.0 {
            (sustained, best) = (rate, measurement);
            continue;
        }
        excessive = rate;
        if sustained == 0.0 {
            best = Measurement { ops_per_s: 0.0, ..measurement };
        }
    }
    Ok(best)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn search_finds_the_knee_or_reports_zero() {
        for (knee, expected) in [(3_000.0, 2_800.0..=3_000.0), (1.0, 0.0..=0.0)] {
            let system = async |rate: Option<f64>| {
                let ops_per_s = rate.unwrap_or(10_000.0);
                let p99_us = if ops_per_s <= knee { 9_000.0 } else { 11_000.0 };
                Ok(Measurement { ops_per_s, p99_us, ..Measurement::default() })
            };
            let found = measure(Arrivals { rate: None, max_p99_ms: Some(10) }, system).await;
            assert!(expected.contains(&found.unwrap().ops_per_s), "knee at {knee}");
        }
    }
}
