//! The events of all watchers stay within their budget.

use super::*;

/// Each watcher stays within its own limit, so only the limit on the total makes it read its event itself.
#[test]
fn total_queued_bytes_are_bounded() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let value = Bytes::from(vec![b'v'; 1 << 20]);
        let count = EventBudget::new(&MemoryPlan::assumed()).max_queued_bytes() / value.len() + 10;
        let mut feeds = Vec::new();
        for n in 0..count {
            let mut feed = fixture.watch(KeyRange::prefix(format!("{n:04}")), None).await;
            assert!(feed.next().now_or_never().is_none());
            feeds.push(feed);
        }
        sleep(Duration::from_millis(10)).await;
        for feed in &mut feeds {
            assert!(feed.next().now_or_never().is_none());
        }
        for n in 0..count {
            fixture.apply(vec![put(&format!("{n:04}"), value.clone())]);
            sleep(Duration::from_millis(5)).await;
        }
        let batches = feeds.iter_mut().map(|feed| feed.next().now_or_never().flatten());
        let batches: Vec<_> = batches.map(|batch| batch.expect("no feed waits").unwrap()).collect();
        let read_by_feeds = batches.iter().filter(|batch| batch.is_own).count();
        assert!((10..20).contains(&read_by_feeds), "{read_by_feeds} events were not queued");
    });
}

#[test]
fn feeds_wait_for_the_memory_of_history_but_small_events_pass() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let value = Bytes::from(vec![b'v'; 8 << 20]);
        fixture.apply(vec![put("large", value.clone())]);
        fixture.apply(vec![put("small", Bytes::from("1"))]);
        let mut held = Vec::new();
        let mut waiting = loop {
            let mut feed = fixture.watch(KeyRange::prefix("large"), Some(1)).await;
            match feed.next().now_or_never() {
                Some(batch) => held.push(batch.unwrap().unwrap()),
                None => break feed,
            }
            assert!(
                held.len() * value.len()
                    <= EventBudget::new(&MemoryPlan::assumed()).pool.limit_bytes()
            );
        };
        let mut quiet = fixture.watch(KeyRange::prefix("small"), Some(1)).await;
        assert_eq!(quiet.next().await.unwrap().unwrap().events.len(), 1);
        held.pop();
        let batch = waiting.next().await.unwrap().unwrap();
        assert_eq!(batch.events[0].record.as_ref().unwrap().value, value);
    });
}
