//! The lease clock: which time counts against a lease, and how leases from an earlier protocol level are carried over.

use super::*;

impl Driver {
    fn with_lease_clock() -> Driver {
        let mut driver = Driver::new();
        driver.apply(Operation::Raise { level: 8 });
        driver
    }

    fn elect_new_leader(&mut self) {
        let entry = Entry { payload: Payload::Blank, ..self.entry(None, Operation::Tick) };
        self.kv.apply(vec![entry]).unwrap();
    }

    fn grant_lease(&mut self, time_ms: u64, ttl_ms: u64) -> LeaseId {
        match self.apply_at(time_ms, Operation::LeaseGrant { ttl_ms }) {
            Outcome::Lease(lease) if lease.expires_at_ms == time_ms + ttl_ms => lease.id,
            other => panic!("{other:?}"),
        }
    }

    /// Applies an `Expire`, and returns the number of keys and the number of leases that it removed.
    fn expire_at(&mut self, time_ms: u64) -> (u64, u64) {
        match self.apply_at(time_ms, Operation::Expire) {
            Outcome::Expired { keys, leases, .. } => (keys, leases),
            other => panic!("{other:?}"),
        }
    }

    fn remaining_ms_at(&self, time_ms: u64, id: LeaseId) -> u64 {
        let state = self.snapshot().observed_at(time_ms);
        let lease = state.lease(id).unwrap().unwrap();
        assert!(state.leases(None).any(|listed| listed.unwrap() == lease));
        lease.expires_at_ms - time_ms
    }
}

#[test]
fn an_election_pauses_leases_but_not_keys_with_a_ttl() {
    let mut driver = Driver::with_lease_clock();
    let id = driver.grant_lease(1_000, 1_200);
    let (value, condition, lifetime) = (Bytes::new(), Condition::None, Lifetime::Ttl { ms: 5_000 });
    driver.apply_at(1_000, Operation::Put { key: key("ttl"), value, condition, lifetime });
    driver.apply_at(1_500, Operation::Tick);
    driver.elect_new_leader();
    assert_eq!(
        driver.remaining_ms_at(60_000, id),
        700,
        "before the first command of the new leader"
    );
    assert_eq!(driver.expire_at(60_000), (1, 0));
    assert_eq!(driver.snapshot().next_deadline_ms().unwrap(), Some(60_700));
    assert_eq!(driver.expire_at(60_699), (0, 0));
    assert_eq!((driver.expire_at(60_700), driver.deadline_count()), ((0, 1), 0));
}

#[test]
fn a_long_gap_within_a_term_counts_as_two_ticks() {
    let mut driver = Driver::with_lease_clock();
    let id = driver.grant_lease(1_000, 5_000);
    assert_eq!(driver.expire_at(90_000), (0, 0));
    assert_eq!(driver.remaining_ms_at(90_000, id), 5_000 - 2 * LEASE_TICK_MS);
    let (later, missing) = (driver.grant_lease(90_000, 7_000), LeaseId::new(1).unwrap());
    let renewed =
        driver.apply_at(90_100, Operation::LeaseKeepAliveBatch { ids: vec![id, missing] });
    let expected = vec![Renewal::Renewed { ttl_ms: 5_000 }, Renewal::NotFound];
    assert_eq!(renewed, Outcome::Renewals(expected));
    assert_eq!(
        (driver.remaining_ms_at(90_100, id), driver.remaining_ms_at(90_100, later)),
        (5_000, 6_900)
    );
}

#[test]
fn leases_from_before_the_upgrade_are_paused_too() {
    let mut driver = Driver::new();
    let [untouched, renewed, revoked] = [(); 3].map(|()| driver.grant_lease(1_000, 800));
    driver.apply_at(1_000, Operation::Raise { level: 8 });
    driver.elect_new_leader();
    driver.apply_at(50_000, Operation::LeaseRevoke { id: revoked });
    driver.apply_at(50_100, Operation::LeaseKeepAlive { id: renewed });
    assert_eq!((driver.expire_at(50_100), driver.deadline_count()), ((0, 0), 2));
    assert_eq!(driver.snapshot().next_deadline_ms().unwrap(), Some(50_800));
    assert_eq!(driver.expire_at(50_800), (0, 1));
    assert_eq!(driver.snapshot().lease(untouched).unwrap(), None);
    assert_eq!((driver.expire_at(50_900), driver.deadline_count()), ((0, 1), 0));
}

#[test]
fn without_the_lease_clock_all_time_counts() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: 8 - 1 });
    driver.grant_lease(1_000, 5_000);
    driver.elect_new_leader();
    assert_eq!(driver.expire_at(6_000), (0, 1));
}

#[test]
fn a_grace_period_spares_recently_due_leases_but_no_keys_with_a_ttl() {
    let mut driver = Driver::with_lease_clock();
    let (_, spared) = (driver.grant_lease(1_000, 100), driver.grant_lease(1_000, 101));
    let (value, condition, lifetime) = (Bytes::new(), Condition::None, Lifetime::Ttl { ms: 400 });
    driver.apply_at(1_000, Operation::Put { key: key("ttl"), value, condition, lifetime });
    let expired = driver.apply_at(1_400, Operation::ExpireWithGrace { grace_ms: 300 });
    std::assert_matches!(expired, Outcome::Expired { keys: 1, leases: 1, .. });
    assert!(driver.snapshot().lease(spared).unwrap().is_some());
    assert_eq!(driver.snapshot().next_deadline_with_grace_ms(300).unwrap(), Some(1_401));
}

#[test]
fn a_rewind_takes_back_time_once_and_never_advances_the_lease_clock() {
    let mut driver = Driver::with_lease_clock();
    let id = driver.grant_lease(1_000, 5_000);
    let lease_ms = driver.snapshot().observed_at(1_200).lease_clock_ms().unwrap();
    driver.apply_at(1_900, Operation::Tick);
    for lease_ms in [lease_ms, lease_ms, u64::MAX] {
        driver.apply_at(2_500, Operation::RewindLeaseClock { lease_ms });
        assert_eq!(driver.remaining_ms_at(2_500, id), 4_800);
    }
}

#[test]
fn a_rewind_leaves_a_lease_granted_after_the_outage_at_most_its_ttl() {
    for (level, remaining_ms) in [(9, 6_800), (10, 5_000)] {
        let mut driver = Driver::new();
        driver.apply(Operation::Raise { level });
        let earlier = driver.grant_lease(1_000, 5_000);
        driver.apply_at(2_000, Operation::Tick);
        let later = driver.grant_lease(3_000, 5_000);
        driver.apply_at(3_000, Operation::RewindLeaseClock { lease_ms: 1_200 });
        assert_eq!(driver.remaining_ms_at(3_000, earlier), 4_800);
        assert_eq!(driver.remaining_ms_at(3_000, later), remaining_ms);
    }
}
