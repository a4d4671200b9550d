//! The table of terms.

use super::*;
use crate::storage::kv::terms::MAX_TERMS;

impl Driver {
    fn begin_term(&mut self, leadership: Option<u64>) {
        let payload = leadership.map_or(Payload::Blank, |id| Payload::Opening(LeadershipId(id)));
        let entry = Entry { payload, ..self.entry(None, Operation::Tick) };
        self.kv.apply(vec![entry]).unwrap();
    }

    fn write(&mut self) -> Revision {
        let (value, condition, lifetime) = (Bytes::new(), Condition::None, Lifetime::Unbounded);
        self.apply(Operation::Put { key: key("k"), value, condition, lifetime });
        self.snapshot().revision()
    }
}

#[test]
fn revision_belongs_to_the_leadership_that_has_reached_it() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: since::LEADERSHIP_IDS - 1 });
    driver.begin_term(None);
    assert_eq!(driver.snapshot().terms().unwrap().starts().count(), 0);
    driver.apply(Operation::Raise { level: since::LEADERSHIP_IDS });
    let before = driver.write();
    driver.begin_term(Some(7));
    let first = driver.write();
    driver.begin_term(Some(8));
    driver.begin_term(None);
    let unknown = driver.write();
    driver.begin_term(Some(9));
    let last = driver.write();

    let terms = driver.snapshot().terms().unwrap();
    let found = [before - 1, before, first, unknown, last].map(|it| terms.leadership_at(it));
    assert_eq!(found, [None, Some(7), Some(7), None, Some(9)].map(|id| id.map(LeadershipId)));
    assert!(terms.includes(LeadershipId(7), first) && terms.includes(LeadershipId(9), last + 5));
    assert!(!terms.includes(LeadershipId(7), unknown) && !terms.includes(LeadershipId(6), first));
}

#[test]
fn oldest_terms_are_forgotten() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: since::LEADERSHIP_IDS });
    driver.begin_term(Some(0));
    let revision = driver.write();
    (1..=MAX_TERMS as u64).for_each(|id| driver.begin_term(Some(id)));
    let terms = driver.snapshot().terms().unwrap();
    assert_eq!(terms.starts().count(), MAX_TERMS);
    assert!(terms.includes(LeadershipId(0), revision));
    assert!(!terms.includes(LeadershipId(0), revision + 1));
}
