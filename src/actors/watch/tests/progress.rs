//! Tests of the progress that a feed reports without a batch, from which a disconnected watch resumes.

use std::task::{Context, Poll, Waker};

use super::*;

fn through(feed: &Feed) -> Revision {
    feed.through(&mut Context::from_waker(Waker::noop()))
}

/// Returns a watch that is attached to the actor's fan-out.
async fn attached(fixture: &Fixture, range: KeyRange) -> Feed {
    let request = Watch { progress_every: None, ..watch_request(range, None) };
    let mut feed = fixture.try_watch(request).await.unwrap().feed;
    for _ in 0..2 {
        assert!(feed.next().now_or_never().is_none());
        sleep(Duration::from_millis(1)).await;
    }
    feed
}

#[test]
fn idle_watch_tracks_the_node_revision_and_wakes_waiters() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let mut feed = attached(&fixture, KeyRange::prefix("quiet")).await;
        assert_eq!(through(&feed), 0);
        let waiting = std::future::poll_fn(|cx| match feed.through(cx) {
            2 => Poll::Ready(()),
            _ => Poll::Pending,
        });
        let (_, waited) = tokio::join!(
            async { fixture.apply(vec![put("loud", "1"), put("loud", "2")]) },
            timeout(WAIT_TIMEOUT, waiting),
        );
        waited.expect("the waiter is woken");
        assert!(feed.next().now_or_never().is_none(), "no batch is delivered");

        fixture.apply(vec![put("quiet", "3"), put("loud", "4")]);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(through(&feed), 2, "queued events do not count as delivered");
        assert_eq!(collect_through(&mut feed, 4).await.len(), 1);
        assert_eq!(through(&feed), 4);
    });
}

#[test]
fn disconnected_watch_stops_before_its_first_missed_event() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let mut slow = attached(&fixture, KeyRange::prefix("slow")).await;
        fixture.apply(vec![put("other", "1"); 10]);
        sleep(Duration::from_millis(1)).await;
        for _ in 0..=mailbox::MAX_EVENTS / 100 {
            fixture.apply(vec![put("slow", "1"); 100]);
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(final_error(&mut slow).await, RequestError::SlowWatcher);
        assert_eq!(through(&slow), 10);
    });
}

#[test]
fn watch_keeps_its_position_after_a_store_wipe() {
    in_paused_time(async {
        let mut fixture = Fixture::new();
        let mut feed = attached(&fixture, KeyRange::prefix("quiet")).await;
        fixture.apply(vec![put("loud", "1"); 10]);
        sleep(Duration::from_millis(1)).await;
        fixture.kv.wipe().unwrap();
        fixture.applied.send_replace(0);
        assert_eq!(final_error(&mut feed).await, store_reset_error());
        assert_eq!(through(&feed), 10);
    });
}
