//! The series that name a user or a prefix. They are apart from the others, because only callers with `monitor` may see them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;
use strum::VariantArray;

use super::kinds::{Counter, encode_family};
use crate::types::QuotaUse;

/// The number of users that have series of their own. All further ones count as [`OTHER_USERS`].
const MAX_USERS: usize = 1_000;
const OTHER_USERS: &str = "@other";

/// The reason why a user's request was refused.
#[derive(Clone, Copy, Debug, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum RefusalReason {
    Permission,
    Rate,
    Quota,
    Overload,
}

/// The counters of one user.
#[derive(Debug, Default)]
pub struct UserCounters {
    pub requests: Counter,
    pub bytes: Counter,
    refusals: [Counter; RefusalReason::VARIANTS.len()],
}

impl UserCounters {
    pub fn count_refusal(&self, reason: RefusalReason) {
        self.refusals[reason as usize].inc();
    }
}

type Table = BTreeMap<Arc<str>, Arc<UserCounters>>;

/// The counters of all users. Every request reads the table, and only the first of a user changes it.
#[derive(Default)]
pub struct UserMetrics(ArcSwap<Table>);

impl UserMetrics {
    /// Calls `count` with the counters of a user.
    pub fn with<T>(&self, user: &str, count: impl FnOnce(&Arc<UserCounters>) -> T) -> T {
        let name_in = |table: &Table| if table.len() < MAX_USERS { user } else { OTHER_USERS };
        loop {
            let table = self.0.load();
            if let Some(counters) = table.get(user).or_else(|| table.get(name_in(&table))) {
                return count(counters);
            }
            let mut larger = Table::clone(&table);
            larger.insert(name_in(&table).into(), Arc::default());
            self.0.compare_and_swap(&table, Arc::new(larger));
        }
    }

    /// Makes room for other users, by removing the series of those that no longer exist.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        // No user has a name like those of the other principals.
        let is_kept = |name: &str| exists(name) || name.starts_with('@');
        if !self.0.load().keys().all(|name| is_kept(name)) {
            self.0.rcu(|table| {
                Table::from_iter(Table::clone(table).into_iter().filter(|(name, _)| is_kept(name)))
            });
        }
    }

    /// Returns the series of the users, and those of `quotas`.
    pub fn series_with(&self, quotas: Arc<Vec<QuotaUse>>) -> TenantSeries {
        TenantSeries { users: self.0.load_full(), quotas }
    }
}

/// The series of one scrape.
#[derive(Debug)]
pub struct TenantSeries {
    users: Arc<Table>,
    quotas: Arc<Vec<QuotaUse>>,
}

impl Collector for TenantSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let users = || self.users.iter().map(|(name, counters)| (name.to_string(), counters));
        let requests = users().map(|(name, it)| ([("user", name)], &it.requests));
        encode_family(encoder, "conuredb_user_requests", "Requests, by user", requests)?;
        let bytes = users().map(|(name, it)| ([("user", name)], &it.bytes));
        let help = "Bytes of requests and responses, by user";
        encode_family(encoder, "conuredb_user_traffic_bytes", help, bytes)?;
        let refusals = users().flat_map(|(name, counters)| {
            RefusalReason::VARIANTS.iter().zip(&counters.refusals).map(move |(reason, counter)| {
                ([("user", name.clone()), ("reason", <&str>::from(reason).to_owned())], counter)
            })
        });
        let help = "Refused requests, by user and reason";
        encode_family(encoder, "conuredb_user_refusals", help, refusals)?;

        let (mut uses, mut limits) = (Vec::new(), Vec::new());
        for quota in self.quotas.iter() {
            let prefix = quota.prefix.escape_ascii().to_string();
            for (resource, used, limit) in quota.limited() {
                let resource = <&str>::from(resource).to_owned();
                let labels = [("prefix", prefix.clone()), ("resource", resource)];
                uses.push((labels.clone(), ConstGauge::new(used as f64)));
                limits.push((labels, ConstGauge::new(limit as f64)));
            }
        }
        for (name, help, series) in [
            ("conuredb_prefix_quota_used", "Bytes or keys of a prefix that has a quota", uses),
            ("conuredb_prefix_quota_limit", "Limit on the bytes or keys of a prefix", limits),
        ] {
            let series = series.iter().map(|(labels, gauge)| (labels.clone(), gauge));
            encode_family(encoder, name, help, series)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Metrics;
    use super::*;
    use crate::types::QuotaLimits;

    fn lines(metrics: &Metrics, quotas: Vec<QuotaUse>, start: &str) -> Vec<String> {
        let text = metrics.encode_with(Some(metrics.users.series_with(quotas.into()))).unwrap();
        text.lines().filter(|line| line.starts_with(start)).map(str::to_owned).collect()
    }

    #[test]
    fn names_stay_within_their_labels() {
        let metrics = Metrics::new("test");
        metrics.users.with(r#"a"} \"#, |it| it.requests.inc());
        assert_eq!(
            lines(&metrics, Vec::new(), "conuredb_user_requests"),
            [r#"conuredb_user_requests_total{user="a\"} \\"} 1"#]
        );
        let limits = QuotaLimits { bytes: None, keys: Some(9) };
        let quota = QuotaUse { prefix: b"\n\xff"[..].into(), limits, bytes: 5, keys: 2 };
        assert_eq!(
            lines(&metrics, vec![quota], "conuredb_prefix_quota_used"),
            [r#"conuredb_prefix_quota_used{prefix="\\n\\xff",resource="keys"} 2.0"#]
        );
        assert!(!metrics.encode().unwrap().contains("conuredb_user"));
    }

    #[test]
    fn users_beyond_the_limit_share_one_series_until_others_are_removed() {
        let metrics = Metrics::new("test");
        let count =
            |number: usize| metrics.users.with(&format!("u{number}"), |it| it.requests.inc());
        (0..MAX_USERS + 3).for_each(|number| _ = count(number));
        let series = lines(&metrics, Vec::new(), "conuredb_user_requests");
        assert_eq!(series.len(), MAX_USERS + 1);
        assert_eq!(series[0], r#"conuredb_user_requests_total{user="@other"} 3"#);
        metrics.users.retain(|name| name == "u1");
        count(MAX_USERS);
        assert_eq!(lines(&metrics, Vec::new(), "conuredb_user_requests").len(), 3);
    }
}
