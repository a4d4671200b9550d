//! `backup.restore_if_empty` for a KVS node. It restores before the node starts, even if a seed is ready: the backup may
//! hold writes that no member has. If the restore fails, a ready seed suffices.

use std::error::Error;
use std::time::Duration;

use conure_base::config::Config;
use conure_node::actors::backup::Archive;
use conure_node::actors::messages::archive::Target;
use conure_node::actors::node::StoreOptions;
use conure_storage::storage::backup::restore::{NO_PREDECESSORS, NewDirectory};
use conure_storage::storage::identity::{Identity, Standing};
use conure_storage::storage::kv;
use conuredb::os::seeds::HttpSeeds;
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::backup::new_node;
use crate::preparation::answering_probes;
use crate::running::NodeSetup;

const RETRY_DELAY: Duration = Duration::from_secs(5);

pub async fn restore_if_empty(
    config: &Config,
    setup: &NodeSetup,
    seeds: &HttpSeeds,
) -> Result<(), Box<dyn Error>> {
    let backup = setup.protection.backup.as_ref().filter(|it| it.settings.restore_if_empty);
    let Some((backup, eventual)) = backup.zip(setup.eventual.as_ref()) else { return Ok(()) };
    let is_empty = match Identity::load(&setup.disk)? {
        Some(identity) => identity.standing == Standing::Restoring,
        // The start refuses a store without an identity.
        None => !setup.disk.list()?.iter().any(|name| name == kv::FILE),
    };
    if !is_empty {
        return Ok(());
    }
    let archive =
        Archive { location: backup.location.clone(), keys: setup.protection.keys.clone() };
    let (report, reason) = watch::channel(format!("restoring {}", archive.location));
    let attempts = async {
        while let Err(error) = restore(config, setup, &archive).await {
            if join_all(eventual.replica.seeds.iter().map(|seed| seeds.is_ready(seed)))
                .await
                .contains(&true)
            {
                return log::warn!(
                    "this node is empty and joins its seed without its backup: {error}"
                );
            }
            let reason = format!("cannot restore its backup: {error}");
            if report.send_replace(reason.clone()) != reason {
                log::warn!("this node is empty and {reason}");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    Ok(answering_probes(&setup.listeners.http, reason, attempts).await?)
}

async fn restore(
    config: &Config,
    setup: &NodeSetup,
    archive: &Archive,
) -> Result<(), Box<dyn Error>> {
    let catalog = archive.catalog_for(Target::Newest, None).await?;
    if catalog.is_empty() {
        return Ok(());
    }
    let node = new_node(&config.node_id).map_err(|_| "cannot encode the membership")?;
    let (plan, directory) =
        (catalog.plan(Target::Newest, None)?, NewDirectory::create(&setup.disk, &node)?);
    let rebuilt = plan
        .run(archive, &setup.disk, &StoreOptions::default(), config.compression, &|_, _| {})
        .await?;
    rebuilt.check_unattended()?;
    let restored = directory.fill(rebuilt.replay, rebuilt.cluster_id, NO_PREDECESSORS)?;
    log::info!("restored revision {} from {}", restored.about.revision, archive.location);
    Ok(())
}
