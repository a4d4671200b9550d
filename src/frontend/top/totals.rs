//! The totals of a sample by name, in bounded memory.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use crate::api::top::{Measure, TopEntry};

/// The number of names at which all but the leaders are forgotten. A name that recurs among the next thousand or so stays.
const MAX_NAMES: usize = 2_048;
const KEPT_LEADERS: usize = 256;

/// The entries by name. Their own field `name` is empty.
#[derive(Default)]
pub(crate) struct Totals(BTreeMap<String, TopEntry>);

impl Totals {
    /// Adds the numbers in `load` to those of `name`.
    pub(crate) fn add(&mut self, name: &str, load: &TopEntry) {
        let add_to = |entry: &mut TopEntry| {
            entry.requests = entry.requests.saturating_add(load.requests);
            entry.bytes = entry.bytes.saturating_add(load.bytes);
            entry.time_us = entry.time_us.saturating_add(load.time_us);
        };
        if let Some(entry) = self.0.get_mut(name) {
            return add_to(entry);
        }
        if self.0.len() >= MAX_NAMES {
            let leaders = std::mem::take(self).leaders(KEPT_LEADERS).into_iter();
            self.0 = leaders.map(|mut it| (std::mem::take(&mut it.name), it)).collect();
        }
        add_to(self.0.entry(name.to_owned()).or_default());
    }

    /// Removes each folder whose requests all concern one of its subfolders.
    pub(crate) fn remove_redundant_folders(&mut self) {
        let is_redundant = |(name, entry): &(&String, &TopEntry)| {
            let later = self.0.range::<String, _>((Excluded(*name), Unbounded));
            let mut below = later.take_while(|(other, _)| other.starts_with(*name));
            // With one subfolder only, because a transaction counts in each of them.
            let Some((first, subfolder)) = below.next() else { return false };
            subfolder == *entry && below.all(|(other, _)| other.starts_with(first))
        };
        let redundant = Vec::from_iter(self.0.iter().filter(is_redundant).map(|it| it.0.clone()));
        redundant.iter().for_each(|name| drop(self.0.remove(name)));
    }

    /// Returns the first `count` entries by each measure, sorted by time.
    pub(crate) fn leaders(self, count: usize) -> Vec<TopEntry> {
        let mut others = Vec::from_iter(self.0.into_iter().map(|(name, mut entry)| {
            entry.name = name;
            entry
        }));
        let mut leaders = Vec::new();
        for measure in Measure::ALL {
            measure.sort(&mut others);
            leaders.extend(others.drain(..count.min(others.len())));
        }
        Measure::Time.sort(&mut leaders);
        leaders
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(bytes: u64, time_us: u64) -> TopEntry {
        let mut load = TopEntry::default();
        (load.requests, load.bytes, load.time_us) = (1, bytes, time_us);
        load
    }

    #[test]
    fn leader_in_each_measure_survives_a_flood_of_names() {
        let mut totals = Totals::default();
        totals.add("large", &load(1 << 30, 1));
        totals.add("slow", &load(1, 1 << 30));
        for number in 0..100_000 {
            totals.add(&format!("key/{number}"), &load(10, 10));
            if number % 500 == 0 {
                totals.add("frequent", &load(0, 0));
            }
            assert!(totals.0.len() <= MAX_NAMES);
        }
        let leaders = totals.leaders(1);
        let found = Vec::from_iter(leaders.iter().map(|it| (&*it.name, it.requests)));
        assert_eq!(found, [("slow", 1), ("large", 1), ("frequent", 200)]);
    }

    #[test]
    fn folder_is_listed_unless_one_subfolder_has_all_its_requests() {
        let mut totals = Totals::default();
        let requests =
            [&["a/", "a/x/", "a/x/y/"][..], &["b/", "b/x/"], &["b/"], &["c/", "c/x/", "c/y/"]];
        requests.concat().into_iter().for_each(|name| totals.add(name, &load(0, 0)));
        totals.remove_redundant_folders();
        assert_eq!(Vec::from_iter(totals.0.keys()), ["a/x/y/", "b/", "b/x/", "c/", "c/x/", "c/y/"]);
    }
}
