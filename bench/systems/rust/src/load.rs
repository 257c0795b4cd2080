//! The closed loop of requests.
use serde_json::{json, Value};
use std::future::Future;
use std::time::{Duration, Instant};

/// Runs `in_flight` callers. Each sends its next request as soon as it has a response.
pub async fn load<F, P>(command: &Value, propose: F) -> Value
where
    F: Fn(Vec<u8>) -> P + Clone + Send + 'static,
    P: Future<Output = bool> + Send + 'static,
{
    let in_flight = command["in_flight"].as_u64().unwrap() as usize;
    let payload = command["payload_bytes"].as_u64().unwrap() as usize;
    let seconds = command["seconds"].as_f64().unwrap();
    let began = Instant::now();
    let end = began + Duration::from_secs_f64(seconds);
    let callers: Vec<_> = (0..in_flight)
        .map(|_| {
            let propose = propose.clone();
            tokio::spawn(async move {
                let keep = 500_000 / in_flight;
                let (mut latencies, mut commits, mut failures) =
                    (Vec::with_capacity(keep), 0u64, 0u64);
                loop {
                    let start = Instant::now();
                    if start >= end {
                        return (latencies, commits, failures);
                    }
                    if !propose(vec![0u8; payload]).await {
                        failures += 1;
                        tokio::time::sleep(Duration::from_millis(10)).await;
                        continue;
                    }
                    commits += 1;
                    if latencies.len() < keep {
                        latencies.push(start.elapsed().as_nanos() as u64);
                    }
                }
            })
        })
        .collect();
    let (mut all, mut commits, mut failures) = (Vec::new(), 0, 0);
    for caller in callers {
        let (latencies, c, f) = caller.await.unwrap();
        all.extend(latencies);
        commits += c;
        failures += f;
    }
    let elapsed = began.elapsed().as_secs_f64();
    all.sort_unstable();
    let at = |share: f64| {
        if all.is_empty() {
            0.0
        } else {
            all[((all.len() as f64 * share) as usize).min(all.len() - 1)] as f64 / 1e6
        }
    };
    json!({"commits": commits, "failures": failures, "commits_per_s": commits as f64 / elapsed, "p50_ms": at(0.5), "p99_ms": at(0.99)})
}
