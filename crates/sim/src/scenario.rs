//! The run of one seed, from the bootstrap of a cluster to its loss.
//!
//! 1. The seed chooses the features and the kinds of faults, and the nodes bootstrap a cluster.
//! 2. Clients load it while faults are injected and the operator changes it. The reference model follows its log.
//! 3. All faults end. The cluster must become healthy, and its nodes equal. All observations are checked.
//! 4. In some runs, a noisy client overloads it, and faults that last put its progress and its verdict on trial. In some, it
//!    gets large values over a network that stays bad.
//! 5. The continuous backup is restored at several revisions and times.
//! 6. In some runs the cluster is lost, and is restored or recovered. In others, its machines are reverted, cloned or wiped.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join};
use tokio::time::sleep;

use super::backups::oracle::Backup;
use super::backups::scripts;
use super::consensus::ConsensusChecks;
use super::disaster::{self, Disaster};
use super::faults::{Faults, Plan};
use super::features::{Choose, Feature, Features, Overrides, random_for};
use super::invariants::Invariants;
use super::operator::convergence::{CONVERGENCE_TIMEOUT, converge};
use super::operator::settings::Settings;
use super::operator::{Operator, changes, conditions};
use super::probe::Probe;
use super::reference::Reference;
use super::report::{Findings, SeedReport};
use super::restores::BackupFile;
use super::timeline::Timeline;
use super::watchers::Watchers;
use super::workload::{Workload, WorkloadOptions};
use super::world::{TraceListener, World, join_tasks};
use super::{
    accidents, bad_network, bounds, checkpoints, faults, final_state, noisy_client, slow_links,
    trial,
};
use conure_storage::knobs::{self, Knobs};
use conuredb::env::Random;

/// The time for which the load continues after the last fault.
const LOAD_AFTER_FAULTS: Duration = Duration::from_millis(500);

/// The timeout of the bootstrap, which should take only a few elections.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// The fragment size of etcd watch responses, so small that two or three events fill a fragment.
const FRAGMENT_BYTES: usize = 1_500;

/// Files are compacted from 64 KiB on instead of 8 MiB.
const COMPACTION_SHIFT: u32 = 7;

/// The interval at which the conditions and the backup are observed.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a seed. `listener` receives each line of the trace.
pub fn run(seed: u64, listener: TraceListener) -> SeedReport {
    run_with(seed, &Overrides::default(), listener)
}

/// Like [`run`], with some features and kinds of faults turned on or off.
pub fn run_with(seed: u64, overrides: &Overrides, listener: TraceListener) -> SeedReport {
    let (report, trace) = World::run_with_listener(listener, seed, |world| async move {
        world.trace(overrides.describe(seed));
        let (findings, features) = (Findings::default(), Features::choose(seed, overrides));
        let mut backup = Backup::choose(random_for(seed, "backup settings"));
        if features.has(Feature::InterruptedSnapshots) && !features.has(Feature::BackupScript) {
            backup.options.object_bytes = faults::snapshots::OBJECT_BYTES;
        }
        let operator = Operator::new(&world, &findings, features, backup);
        let result = if features.has(Feature::BackupScript) {
            Box::pin(scripts::run(&operator)).await
        } else {
            tokio::select! {
                biased;
                result = Box::pin(scenario(&operator, seed, Plan::generate(seed, overrides, features))) => result,
                () = observe_until_violation(&operator) => Ok(()),
            }
        };
        result.unwrap_or_else(|message| findings.violation(&world, message));
        findings.into_report(seed, world.now_ms())
    });
    report.with_digest(&trace)
}

async fn scenario(operator: &Operator, seed: u64, plan: Plan) -> Result<(), String> {
    let Operator { world, findings, features, backup, .. } = operator;
    let random = random_for(seed, "settings");
    let knobs = Knobs {
        fragment_bytes: Some(FRAGMENT_BYTES),
        hashes_inline: true,
        ..checkpoints::choose_knobs(*features, &*random)
    };
    knobs::set(knobs);
    if features.has(Feature::CloudVolume) {
        checkpoints::use_cloud_volumes(world, &*random_for(seed, "volume"));
    }
    if features.has(Feature::NoisyClient) {
        knobs::change(|knobs| knobs.write_cost_factor = Some(noisy_client::COST_FACTOR));
    }
    if features.has(Feature::FileCompaction) {
        knobs::change(|knobs| knobs.compaction_shift = COMPACTION_SHIFT);
    }
    if features.has(Feature::InterruptedSnapshots) {
        knobs::change(|knobs| knobs.snapshot_chunk_shift = faults::snapshots::CHUNK_SHIFT);
    }
    if features.has(Feature::ClosedLogSegments) {
        knobs::change(|knobs| knobs.open_log_segments = Some(1));
    }
    let settings = Settings::choose(*features, &*random);
    let load = random_load(*features, &plan, &settings, &*random);
    world.trace(format_args!("{load:?}, {knobs:?}, {:?}", backup.options.settings));
    let (reference, subscription) = Reference::follow(world, findings);
    let consensus = ConsensusChecks::start(operator);
    bootstrap(operator, settings).await?;
    reference.deadlines().forget_earlier_offsets();

    let (file, timeline) = tokio::select! {
        biased;
        result = Box::pin(run_first_cluster(operator, &reference, load, &plan)) => result?,
        message = Box::pin(backup.check_after_each_damage(operator, &reference)) => return Err(message),
    };
    // These know only one cluster.
    drop((subscription, consensus));
    if accidents::FEATURES.into_iter().any(|feature| features.has(feature)) {
        return Box::pin(accidents::run(operator)).await;
    }
    Box::pin(lose_cluster(operator, &reference, &plan, file, &timeline)).await
}

/// Runs the phases up to the loss of the cluster. Returns the backup file that was taken under load, and the history.
async fn run_first_cluster(
    operator: &Operator,
    reference: &Reference,
    load: WorkloadOptions,
    plan: &Plan,
) -> Result<(Option<BackupFile>, Timeline), String> {
    let has = |feature| operator.features.has(feature);
    let file = OptionFuture::from(has(Feature::Restore).then(|| BackupFile::take(operator)));
    let (timeline, file) =
        join(Box::pin(load_under_faults(operator, reference, load, plan)), file).await;
    let timeline = timeline?;
    checkpoints::check_postponed(operator, &timeline).await;
    tidy_up(operator).await?;
    if has(Feature::NoisyClient) {
        Box::pin(noisy_client::run(operator)).await?;
    }
    if has(Feature::Trial) {
        Box::pin(trial::run(operator, reference)).await?;
    }
    if has(Feature::BadNetwork) {
        Box::pin(bad_network::run(operator, reference)).await?;
    }
    if has(Feature::Restore) || has(Feature::Recovery) {
        changes::raise_quota(operator).await;
        disaster::write_long_lived_keys(operator).await?;
        converge(operator, CONVERGENCE_TIMEOUT, "the last write").await?;
    }
    if has(Feature::Backup) {
        Box::pin(operator.backup.verify(operator, reference)).await?;
    }
    final_state::check_no_plaintext(operator, reference.model().current())?;
    Ok((file.flatten(), timeline))
}

/// Ends at the first violation, because the later ones are mostly its consequences.
async fn observe_until_violation(operator: &Operator) {
    let Operator { world, findings, .. } = operator;
    while !findings.has_violations() {
        conditions::observe(operator);
        operator.backup.observe(operator);
        if operator.features.has(Feature::LoadBalancer) {
            let gateways = operator.names().into_iter().filter_map(|name| world.gateway(&name));
            gateways.for_each(|gateway| gateway.drain.note_probe());
        }
        sleep(OBSERVATION_INTERVAL).await;
        world.take_overdue_calls().iter().for_each(|call| findings.violation(world, call));
    }
}

/// Starts all machines for the first time. With a member list they start in varying order, and one of them may be
/// partitioned at first.
async fn bootstrap(operator: &Operator, settings: Vec<Settings>) -> Result<(), String> {
    let Operator { world, features, .. } = operator;
    let names = Vec::from_iter((1..=settings.len()).map(|number| format!("n{number}")));
    let mut machines = Vec::from_iter(names.iter().zip(settings));
    if features.has(Feature::SlowLinks) {
        slow_links::choose_distances(world, &names);
    }
    let uses_member_list = features.has(Feature::MemberList) || features.has(Feature::EtcdMode);
    if uses_member_list {
        operator.set_initial_cluster(&names);
        machines.rotate_left(world.random.below(names.len() as u64) as usize);
        if world.random.one_in(2) {
            machines.reverse();
        }
    }
    let is_partitioned = uses_member_list && world.random.one_in(3);
    if is_partitioned {
        operator.isolate(&world.random.pick(&names), &names);
    }
    for (name, settings) in machines {
        operator.set_up(name, settings).await;
    }
    if is_partitioned {
        sleep(Duration::from_millis(world.random.below(4_000))).await;
        world.network.heal();
    }
    converge(operator, BOOTSTRAP_TIMEOUT, "its bootstrap").await?;
    slow_links::check_leader_is_stable(operator).await;
    if features.has(Feature::WrongClocks) {
        let size_ms = world.random.pick(&[4_000, 7_200_000, 2_592_000_000]);
        step_clocks(operator, world.random.pick(&[size_ms, -size_ms])).await;
    }
    Ok(())
}

/// Runs the clients and the faults, and checks all that the clients observed.
async fn load_under_faults(
    operator: &Operator,
    reference: &Reference,
    load: WorkloadOptions,
    plan: &Plan,
) -> Result<Timeline, String> {
    let Operator { world, findings, names, .. } = operator;
    let workload = Workload::new(world, findings, reference, load, names.clone());
    let watchers = Watchers::new(world, findings, load, names.clone());
    let faults = async {
        Faults::new(operator, plan.clone()).run().await;
        sleep(LOAD_AFTER_FAULTS).await;
        workload.stop();
        watchers.stop();
        converge(operator, CONVERGENCE_TIMEOUT, "the last fault").await
    };
    let clients = join_tasks([workload.run().boxed_local(), watchers.run().boxed_local()]);
    Invariants::new(operator, load.max_watches()).check_while(join(faults, clients)).await.0?;

    if !final_state::wait_for_expiry_and_trimming(operator).await {
        return Err(
            "records outlived their TTLs, or the history exceeds its retention limits".into()
        );
    }
    if let Some(revision) = final_state::newest_revision(operator).await {
        watchers.catch_up(revision, CONVERGENCE_TIMEOUT).await;
        workload.catch_up_etcd_watches(revision, CONVERGENCE_TIMEOUT).await;
    }
    final_state::check_etcd_urls(operator).await;
    let timeline = final_state::read_timeline(operator, &workload, reference).await?;
    bounds::check_idle(operator).await;
    workload.verify(&timeline);
    watchers.verify(&timeline);
    Ok(timeline)
}

/// Removes what the faults have left behind and the later phases do not expect: wrong clocks, corruption that no node has
/// noticed, and members that cannot run the backup.
async fn tidy_up(operator: &Operator) -> Result<(), String> {
    let later_phases = [
        Feature::NoisyClient,
        Feature::Trial,
        Feature::BadNetwork,
        Feature::Backup,
        Feature::Restore,
        Feature::Recovery,
    ];
    if !later_phases
        .into_iter()
        .chain(accidents::FEATURES)
        .any(|feature| operator.features.has(feature))
    {
        return Ok(());
    }
    step_clocks(operator, 0).await;
    for name in operator.names().iter().filter(|name| operator.is_corrupted(name)) {
        operator.replace(name).await;
    }
    converge(operator, CONVERGENCE_TIMEOUT, "a replacement").await?;
    let (probe, node) = (Probe::new(operator, 0), &operator.names()[0]);
    probe.until("a login", async || probe.status(node).await).await?;
    if operator.features.has(Feature::Backup) {
        changes::align_protection(operator).await;
        converge(operator, CONVERGENCE_TIMEOUT, "a change of its settings").await?;
        operator.backup.settle(operator).await?;
    }
    Ok(())
}

async fn lose_cluster(
    operator: &Operator,
    reference: &Reference,
    plan: &Plan,
    file: Option<BackupFile>,
    timeline: &Timeline,
) -> Result<(), String> {
    let (features, random) = (operator.features, &operator.world.random);
    let newest = reference.model().revision();
    let (disaster, current) =
        (Disaster::new(operator, plan, Probe::new(operator, newest)), reference.state_at(newest)?);
    if features.has(Feature::Restore) && features.has(Feature::Backup) && !random.one_in(4) {
        disaster.restore_continuous_backup(&current).await?;
    } else if let Some(file) = file.filter(|_| !features.has(Feature::Recovery)) {
        for _ in 0..random.pick(&[1, 1, 2]) {
            disaster.restore_file(&file, &*reference.state_at(file.revision)?, timeline).await?;
        }
    }
    if features.has(Feature::Recovery) && features.has(Feature::BadNetwork) {
        disaster.recover_behind_proxies().await?;
    } else if features.has(Feature::Recovery) {
        disaster.recover(&current).await?;
    }
    Ok(())
}

/// Sets all wall clocks of a healthy cluster, and lets it notice. During an outage, it could not tell a step from the outage.
async fn step_clocks(operator: &Operator, error_ms: i64) {
    if operator.set_clocks(error_ms) {
        operator.world.trace(format_args!("all clocks are now off by {error_ms} ms"));
        sleep(Duration::from_secs(3)).await;
    }
}

fn random_load(
    features: Features,
    plan: &Plan,
    settings: &[Settings],
    random: &dyn Random,
) -> WorkloadOptions {
    let trimming_features = [Feature::SmallHistory, Feature::Quota, Feature::OddMember];
    WorkloadOptions {
        clients: 2 + random.below(7) as usize,
        groups: 2 + random.below(4) as usize,
        max_delay: Duration::from_millis(10 + random.below(120)) * plan.slowdown(),
        has_quota: settings.iter().any(|it| it.quota_bytes > 0),
        has_small_limits: settings.iter().any(|it| it.has_small_limits),
        watchers: 1 + random.below(4) as usize,
        features,
        trims_history: plan.fills_disks()
            || trimming_features.into_iter().any(|it| features.has(it)),
    }
}
