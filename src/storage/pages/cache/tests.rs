//! Tests of cache eviction and of concurrent readers.

use std::sync::atomic::AtomicBool;

use super::*;
use crate::storage::pages::page::{self, PageKind};

fn at(number: u64, birth: u64) -> PageRef {
    PageRef { number, birth, span: 1 }
}

/// Installs a page as a reader does after a cache miss.
fn install(cache: &Cache, number: u64) {
    let guard = pin();
    let mut frame = cache.free_frame(&guard).unwrap();
    frame.fill(number as u8);
    page::init(&mut *frame, PageKind::Leaf, at(number, 1));
    cache.install(at(number, 1), frame, &guard);
    drop(guard);
    cache.wait_for_releases();
}

fn is_cached(cache: &Cache, number: u64) -> bool {
    let guard = pin();
    let page = cache.get(at(number, 1), &guard);
    page.is_some_and(|page| {
        assert_eq!(page::reference(&page), at(number, 1));
        assert_eq!(page[4_000], number as u8);
        true
    })
}

fn publish(writer: &mut CacheWriter, number: u64) {
    writer.create(PageKind::Leaf, at(number, 1), &pin(), |bytes| bytes[32..].fill(number as u8));
    writer.publish(at(number, 1));
}

#[test]
fn pool_respects_size_and_keeps_hot_pages() {
    let pages = 512;
    let (cache, _writer) = Cache::new(pages * PAGE_BYTES);
    install(&cache, 7);
    for number in 100..20_000 {
        install(&cache, number);
        assert!(is_cached(&cache, 7), "a page read in every round was evicted at {number}");
    }
    assert!(!is_cached(&cache, 100));
    assert!(cache.used_bytes() <= (pages + EVICTION_BATCH) * PAGE_BYTES, "{}", cache.used_bytes());
}

#[test]
fn dirty_pages_are_not_evicted() {
    let (cache, mut writer) = Cache::new(128 * PAGE_BYTES);
    (2..400).for_each(|number| publish(&mut writer, number));
    (1_000..2_000).for_each(|number| install(&cache, number));
    assert!((2..400).all(|number| is_cached(&cache, number)));
    (2..400).for_each(|number| cache.mark_clean(at(number, 1)));
    (2_000..12_000).for_each(|number| install(&cache, number));
    assert!(
        (2..400).all(|number| !is_cached(&cache, number)),
        "clean, unread pages must be evicted"
    );
}

/// Without the backoff, a batch that reads 100 pages from disk during a checkpoint would scan all frames 100 times,
/// which takes 80 ms in a pool of 1 GiB.
#[test]
fn fully_dirty_pool_backs_off_eviction() {
    let (cache, mut writer) = Cache::new(128 * PAGE_BYTES);
    (2..400).for_each(|number| publish(&mut writer, number));
    cache.memory.pool().free.clear();
    cache.memory.pool().backoff = 0;
    let frames: Vec<_> = (0..EVICTION_BATCH).map(|_| cache.free_frame(&pin())).collect();
    assert_eq!(cache.memory.pool().backoff, 0, "expected one scan per eviction batch");
    let one_more = cache.free_frame(&pin());
    assert_eq!(cache.memory.pool().backoff, EVICTION_BATCH - 1);
    drop((frames, one_more));
}

#[test]
fn eviction_scan_stops_at_probe_limit() {
    let pages = 8 * PROBES_PER_FRAME * EVICTION_BATCH;
    let (cache, _writer) = Cache::new(pages * PAGE_BYTES);
    (2..pages as u64 + 2).for_each(|number| install(&cache, number));
    assert!(
        (2..pages as u64 + 2).all(|number| is_cached(&cache, number)),
        "all pages must be cached; this also marks them referenced"
    );
    let hand = || cache.memory.pool().hand as usize;
    assert_eq!(hand(), 0);
    for attempt in 1..4 {
        drop(cache.free_frame(&pin()));
        cache.memory.pool().free.clear();
        cache.memory.pool().backoff = 0;
        let probes = PROBES_PER_FRAME * (1 + EVICTION_BATCH);
        assert!(hand() > 0 && hand() <= attempt * probes, "{} after {attempt}", hand());
    }
}

/// If the clock hand did not resume where it stopped, it would make a full revolution for each page that a checkpoint
/// marks clean.
#[test]
fn clock_hand_resumes_among_dirty_pages() {
    let pages = 40 * FRAMES_PER_PROBE;
    let (cache, mut writer) = Cache::new(128 * PAGE_BYTES);
    (2..u64::from(pages)).for_each(|number| publish(&mut writer, number));
    cache.mark_clean(at(2, 1));
    let evict =
        |count| cache.evict(&mut cache.memory.pool(), count, PROBES_PER_FRAME * count).frames.len();
    let hand = || cache.memory.pool().hand;
    cache.memory.pool().hand = 0;
    assert_eq!(evict(2), 1);
    let probes = 2 * PROBES_PER_FRAME as u32;
    assert_eq!(hand() / FRAMES_PER_PROBE, probes - 1, "the hand must stop after the probe limit");
    cache.mark_clean(at(3, 1));
    assert_eq!(evict(1), 1, "the hand must wrap around");
    let found = hand();
    assert!(found < FRAMES_PER_PROBE, "{found}");
    assert_eq!(evict(100), 0);
    assert!(
        hand() - found <= FRAMES_PER_PROBE,
        "{}: the hand must stop after one revolution",
        hand()
    );
}

/// Pages that are read in every revolution of the hand are never evicted. Even if they fill the pool, loading other
/// pages must not grow it by more than a tenth.
#[test]
fn hot_pool_exceeds_size_by_at_most_a_tenth() {
    let pages = 4_096;
    let (cache, _writer) = Cache::new(pages * PAGE_BYTES);
    let hot = 2..pages as u64 + 2;
    hot.clone().for_each(|number| install(&cache, number));
    for number in 10_000..25_000 {
        if number % 8 == 0 {
            let guard = pin();
            hot.clone().for_each(|number| drop(cache.get(at(number, 1), &guard)));
        }
        install(&cache, number);
    }
    let used = cache.used_bytes() / PAGE_BYTES;
    assert!(used <= pages / 10 * 11, "{used} pages of {pages}");
}

#[test]
fn pinned_thread_does_not_let_readers_enlarge_the_pool() {
    let pages = 4_096;
    let (cache, _writer) = Cache::new(pages * PAGE_BYTES);
    let guard = pin();
    for number in 2..20_000 {
        if let Some(mut frame) = cache.free_frame(&guard) {
            page::init(&mut *frame, PageKind::Leaf, at(number, 1));
            cache.install(at(number, 1), frame, &guard);
        }
    }
    assert_eq!(cache.used_bytes() / PAGE_BYTES, pages / 8 * 9);
    drop(guard);
    cache.wait_for_releases();
    install(&cache, 30_000);
    assert!(is_cached(&cache, 30_000));
}

#[test]
fn prefault_is_limited_by_capacity() {
    let pages = 4_000;
    let (cache, _writer) = Cache::new(pages * PAGE_BYTES);
    install(&cache, 7);
    let used_before = cache.used_bytes();
    cache.prefault(1_700);
    cache.prefault(1_000); // already prefaulted
    assert_eq!(cache.prefaulted_frames(), 1_700);
    cache.prefault(100_000);
    assert_eq!(cache.prefaulted_frames() as usize, pages - 1);
    assert_eq!(cache.used_bytes(), used_before, "prefaulted memory must not count as used");
    (100..3_000).for_each(|number| install(&cache, number));
    assert!((100..3_000).all(|number| is_cached(&cache, number)));
}

#[test]
fn private_pages_are_invisible_to_readers() {
    let (cache, mut writer) = Cache::new(128 * PAGE_BYTES);
    let (private, guard) = (at(9, 4), pin());
    writer.create(PageKind::Leaf, private, &guard, |bytes| bytes[100] = 1);
    assert!(cache.get(private, &guard).is_none());
    writer.private_mut(private)[100] += 1;
    assert_eq!(writer.private(private)[100], 2);
    writer.publish(private);
    assert_eq!(cache.get(private, &guard).unwrap()[100], 2);
    writer.remove(private);
    assert!(cache.get(private, &guard).is_none());
    let reused = at(9, 5);
    writer.create(PageKind::Leaf, reused, &guard, |_| ());
    writer.drop_private(reused);
    assert!(cache.get(reused, &guard).is_none());
}

/// A reader that follows a corrupt reference can load a free page, here page 9, which the writer then allocates.
#[test]
fn writer_replaces_page_loaded_via_corrupt_reference() {
    let (cache, mut writer) = Cache::new(128 * PAGE_BYTES);
    install(&cache, 9);
    let guard = pin();
    let seen = cache.get(at(9, 1), &guard).unwrap();
    writer.create(PageKind::Leaf, at(9, 2), &guard, |bytes| bytes[4_000] = 77);
    assert_eq!(seen[4_000], 9, "a frame changed under a pinned reader");
    writer.publish(at(9, 2));
    assert_eq!(page::reference(&cache.get(at(9, 2), &guard).unwrap()), at(9, 2));
}

/// The writer publishes and later evicts pages that another thread marks clean, while readers run and a small pool
/// reuses the frames. A lookup must always return the requested page, with no bytes of another page.
#[test]
#[allow(clippy::disallowed_methods)] // the test needs real threads
fn concurrent_eviction_never_returns_wrong_page() {
    const LIVE: u64 = 64;
    let (cache, mut writer) = Cache::new(128 * PAGE_BYTES);
    let newest = std::sync::atomic::AtomicU64::new(0);
    let (published, to_clean) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let (cache, newest) = (&cache, &newest);
        scope
            .spawn(move || to_clean.into_iter().for_each(|number| cache.mark_clean(at(number, 1))));
        scope.spawn(move || {
            let mut seen = 0;
            while newest.load(Ordering::Relaxed) < u64::MAX || seen == 0 {
                let last = newest.load(Ordering::Relaxed).min(20_000);
                for number in last.saturating_sub(2 * LIVE).max(2)..last {
                    let guard = pin();
                    let Some(page) = cache.get(at(number, 1), &guard) else { continue };
                    assert_eq!(page::reference(&page), at(number, 1));
                    assert!(page[100..].iter().all(|&byte| byte == number as u8));
                    seen += 1;
                }
            }
        });
        for number in 2..20_000 {
            publish(&mut writer, number);
            newest.store(number, Ordering::Relaxed);
            published.send(number).expect("the cleaner thread is running");
            if number > 2 + LIVE {
                writer.evict_if_clean(at(number - LIVE, 1));
                writer.release_retired(&pin());
            }
        }
        newest.store(u64::MAX, Ordering::Relaxed);
        drop(published);
    });
}

/// All bytes of a page that a reader sees belong to one version of that page, while the writer reuses page numbers and
/// frames as fast as it can and a small pool evicts.
#[test]
#[allow(clippy::disallowed_methods)] // the test needs real threads
fn readers_never_see_a_page_change() {
    let (cache, mut writer) = Cache::new(128 * PAGE_BYTES);
    let done = AtomicBool::new(false);
    let numbers = 2..66_u64;
    std::thread::scope(|scope| {
        for reader in 0..2 {
            let (cache, done, numbers) = (&cache, &done, numbers.clone());
            scope.spawn(move || {
                let mut seen = 0_u64;
                while !done.load(Ordering::Relaxed) || seen == 0 {
                    for number in numbers.clone() {
                        let guard = pin();
                        let Some(page) = cache.get(at(number, 0), &guard) else { continue };
                        let generation = page[100];
                        for _ in 0..3 {
                            assert!(page[100..].iter().all(|&byte| byte == generation));
                        }
                        seen += 1;
                    }
                    let (number, guard) = (1_000 + reader * 1_000 + seen % 500, pin());
                    let Some(mut frame) = cache.free_frame(&guard) else { continue };
                    page::init(&mut *frame, PageKind::Leaf, at(number, 1));
                    cache.install(at(number, 1), frame, &guard);
                }
            });
        }
        for generation in 1..3_000_u64 {
            for number in numbers.clone().step_by(1 + generation as usize % 3) {
                let page = at(number, generation);
                writer.remove(page);
                writer.create(PageKind::Leaf, page, &pin(), |bytes| {
                    bytes[32..].fill(generation as u8);
                });
                writer.publish(page);
            }
            writer.release_retired(&pin());
        }
        done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn cold_memory_is_released_and_reused() {
    let retained = (KEPT_CACHE_BYTES / PAGE_BYTES) as u64;
    let (cache, mut writer) = Cache::new(4 * KEPT_CACHE_BYTES);
    let (all, dirty, warm) = (0..3 * retained, 2 * retained + 1, retained..retained + 100);
    all.clone().for_each(|number| publish(&mut writer, number));
    all.clone().filter(|it| *it != dirty).for_each(|number| cache.mark_clean(at(number, 1)));
    let block_bytes = frames::BLOCK_FRAMES as usize * PAGE_BYTES;
    for _ in 0..20 {
        assert!(warm.clone().all(|number| is_cached(&cache, number)));
        writer.release_cold_memory();
        cache.wait_for_releases();
    }
    assert_eq!(
        cache.used_bytes(),
        KEPT_CACHE_BYTES + 2 * block_bytes,
        "only the warm block and the dirty block may remain"
    );
    assert!(is_cached(&cache, dirty) && is_cached(&cache, 0) && !is_cached(&cache, dirty + 1));

    let more = 3 * retained..5 * retained - 1_000;
    more.clone().for_each(|number| publish(&mut writer, number));
    assert_eq!(
        u64::from(cache.memory.pool().allocated),
        3 * retained,
        "released frames must be reused"
    );
    assert!(more.chain(warm).all(|number| is_cached(&cache, number)));
}

#[test]
fn small_pool_releases_no_memory() {
    let (cache, mut writer) = Cache::new(KEPT_CACHE_BYTES);
    (2..2_000).for_each(|number| install(&cache, number));
    let used = cache.used_bytes();
    (0..20).for_each(|_| writer.release_cold_memory());
    assert!(cache.used_bytes() == used && (2..2_000).all(|number| is_cached(&cache, number)));
}
