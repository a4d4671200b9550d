//! The commands `quota` and `team add`.

use bytes::Bytes;
use indicatif::{HumanBytes, HumanCount};
use serde_json::json;

use super::command::teams::{NewLimits, QuotaCommand, Team};
use super::exit::Failure;
use super::lexer::{escape, quote};
use super::output::Output;
use super::print;
use super::run::Session;
use crate::api::access::{Change, Role};
use crate::client::{ELECTION_PREFIX, LOCK_PREFIX, Quota};

/// The limits on the bytes and on the keys of a prefix.
type Limits = (Option<u64>, Option<u64>);

/// The default limits of a team's keys, and the limits of its locks and of its elections.
const TEAM_LIMITS: Limits = (Some(1 << 30), Some(1_000_000));
const COORDINATION_LIMITS: Limits = (Some(16 << 20), Some(10_000));

impl Session {
    pub(super) async fn quota(&self, command: QuotaCommand) -> Result<(), Failure> {
        match command {
            QuotaCommand::Set { prefix, limits } => {
                let quota = self.change_quota(prefix.into(), limits, (None, None)).await?;
                self.print_result(|| format!("OK {}\n", describe(&quota)), || json!(quota))
            }
            QuotaCommand::Remove { prefix } => {
                self.client.remove_quota(&prefix).await?;
                self.print_message("OK")
            }
            QuotaCommand::List => self.list_quotas(&self.client.quotas().await?),
        }
    }

    /// Applies changes to the current limits of a prefix, or to `defaults` if it has no quota.
    async fn change_quota(
        &self,
        prefix: Bytes,
        changes: NewLimits,
        defaults: Limits,
    ) -> Result<Quota, Failure> {
        let find = async || {
            let quotas = self.client.quotas().await;
            quotas.map(|quotas| quotas.into_iter().find(|quota| quota.prefix == prefix))
        };
        let (bytes, keys) = find().await?.map_or(defaults, |it| (it.max_bytes, it.max_keys));
        let (bytes, keys) = (changes.bytes.replacing(bytes), changes.keys.replacing(keys));
        if (bytes, keys) == (None, None) {
            let message = "a quota needs at least one limit; `quota remove` removes it";
            return Err(Failure::Extra(message.to_owned()));
        }
        self.client.set_quota(&prefix, bytes, keys).await?;
        let removed = || Failure::Extra("another client has just removed this quota".to_owned());
        find().await?.ok_or_else(removed)
    }

    fn list_quotas(&self, quotas: &[Quota]) -> Result<(), Failure> {
        match self.output {
            Output::Json => self.write_lines([json!(quotas)]),
            Output::Plain => {
                let line = |it: &Quota| {
                    let [bytes, keys] = [it.max_bytes, it.max_keys]
                        .map(|limit| limit.map_or("none".to_owned(), |limit| limit.to_string()));
                    format!("{}\t{bytes}\t{}\t{keys}\t{}\n", it.bytes, it.keys, escape(&it.prefix))
                };
                self.write(quotas.iter().map(line).collect::<String>().as_bytes())
            }
            Output::Table => {
                let row = |it: &Quota| {
                    let shares =
                        [(it.bytes, it.max_bytes), (it.keys, it.max_keys)].map(|(used, limit)| {
                            limit.map(|it| u128::from(used) * 100 / u128::from(it.max(1)))
                        });
                    let percent = shares.into_iter().flatten().max().unwrap_or_default();
                    vec![quote(&it.prefix), size(it), keys(it), format!("{percent:>3}%")]
                };
                let rows = Vec::from_iter(quotas.iter().map(row));
                self.write_table(&["PREFIX", "SIZE", "KEYS", "USED"], &rows, true)
            }
        }
    }

    /// Gives a team its quotas, role, user and token. It takes several requests, and can be repeated after a failure.
    pub(super) async fn add_team(&self, team: Team) -> Result<(), Failure> {
        let Team { name, limits, per_second, token_ttl } = team;
        let prefixes = ["", LOCK_PREFIX, ELECTION_PREFIX].map(|start| format!("{start}{name}/"));
        let role = Role { read: prefixes.to_vec(), write: prefixes.to_vec(), ..Role::default() };
        self.check_team_is_free(&name, &role).await?;
        let [keys, locks, elections] = prefixes.map(Bytes::from);
        let quotas = [
            self.change_quota(keys, limits, TEAM_LIMITS).await?,
            self.change_quota(locks, NewLimits::default(), COORDINATION_LIMITS).await?,
            self.change_quota(elections, NewLimits::default(), COORDINATION_LIMITS).await?,
        ];
        let changes = [
            Change::SetRole { name: name.clone(), role },
            Change::SetUser { name: name.clone(), roles: Some(vec![name.clone()]), password: None },
        ];
        let rate = per_second.map(|per_second| Change::SetRate { name: name.clone(), per_second });
        for change in changes.into_iter().chain(rate) {
            self.client.change_access(&change).await?;
        }
        let ttl = Some(token_ttl.unwrap_or_default());
        let issued = self.new_token(&name, ttl, Some("team add".to_owned())).await?;
        if self.output != Output::Json {
            print::note(&format!("added the role and the user {name}, who may read and write:"));
            quotas.iter().for_each(|quota| print::note(&format!("  {}", describe(quota))));
        }
        let mut document = json!(issued);
        document["quotas"] = json!(quotas);
        self.print_token(&issued, document)
    }

    /// Refuses to take over a user or a role that is not the team's.
    async fn check_team_is_free(&self, name: &str, role: &Role) -> Result<(), Failure> {
        // An eventually consistent store refuses this, and says why.
        self.client.quotas().await?;
        if self.client.who_am_i().await?.user.is_none() {
            let message = "this store requires no login, so teams could not be kept apart; first run `user add NAME --admin`";
            return Err(Failure::Extra(message.to_owned()));
        }
        let access = self.client.access().await?;
        let has_other_role = access.roles.get(name).is_some_and(|existing| existing != role)
            || access.ranges.iter().any(|permission| permission.role == name);
        let has_other_user = access.users.iter().any(|it| it.name == name && it.roles != [name]);
        if has_other_role || has_other_user {
            let kind = if has_other_role { "role" } else { "user" };
            return Err(Failure::Extra(format!(
                "the {kind} {name} exists with other permissions; remove it, choose another name, or use `role set` and `quota set`"
            )));
        }
        Ok(())
    }
}

fn describe(quota: &Quota) -> String {
    format!("{}: {}, {} keys", quote(&quota.prefix), size(quota), keys(quota))
}

fn size(quota: &Quota) -> String {
    let limit = quota.max_bytes.map(|limit| format!(" of {}", HumanBytes(limit)));
    format!("{}{}", HumanBytes(quota.bytes), limit.unwrap_or_default())
}

fn keys(quota: &Quota) -> String {
    let limit = quota.max_keys.map(|limit| format!(" of {}", HumanCount(limit)));
    format!("{}{}", HumanCount(quota.keys), limit.unwrap_or_default())
}
