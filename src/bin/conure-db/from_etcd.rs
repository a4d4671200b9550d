//! `conure-db restore --from-etcd`: a data directory made of what etcd held.

use std::fs::{File, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use conuredb::storage::backup::etcd::{EtcdError, FromEtcd, restore_etcd};
use conuredb::storage::backup::restore::{NewNode, RestoreError};
use conuredb::storage::bolt::read::BoltError;
use conuredb::storage::disk::{Disk, FileDisk};
use conuredb::storage::store::StoreOptions;

use crate::backup::{RestoreArgs, damaged, new_node, unopened, word};
use crate::offline::{Failure, Verdict, count};

/// Where an etcd has its database, from its data directory and from the one inside.
const DATABASES: [&str; 3] = ["member/snap/db", "snap/db", "db"];

pub fn run(args: &RestoreArgs, given: &Path, out: &mut dyn Write) -> Result<Verdict, Failure> {
    let path = database(given).map_err(Failure::Unopened)?;
    let file = open(&path).map_err(Failure::Unopened)?;
    if args.data_dir.join(DATABASES[0]).exists() {
        let taken = args.data_dir.display();
        let why = format!("{taken} is the data directory of an etcd: name a new one by --data-dir");
        return Err(Failure::Unopened(why));
    }
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&args.data_dir).map_err(Failure::unopened)?);
    let node = new_node(&args.node_id)?;
    match restore_etcd(&disk, StoreOptions::default(), &node, file) {
        Ok(new) => {
            out.write_all(restored(args, &path, &node, &new).as_bytes())?;
            Ok(Verdict::Sound)
        }
        Err(RestoreError::Etcd(error))
            if !matches!(
                error,
                EtcdError::Misfits(_) | EtcdError::File(BoltError::Read { .. })
            ) =>
        {
            damaged(args, &path, &error, out)
        }
        Err(error) => Err(Failure::unopened(error)),
    }
}

/// The file that is meant: of a data directory the database in it.
fn database(given: &Path) -> Result<PathBuf, String> {
    if !given.is_dir() {
        return Ok(given.to_owned());
    }
    let inside = DATABASES.iter().map(|name| given.join(name)).find(|path| path.is_file());
    inside.ok_or_else(|| {
        format!(
            "{} is a directory without {}: name the file that `etcdctl snapshot save` made, or the data directory of an etcd",
            given.display(),
            DATABASES[0]
        )
    })
}

/// Opens the file, and keeps an etcd from writing to it: one that runs has locked its database.
fn open(path: &Path) -> Result<File, String> {
    if path == "-" || path.metadata().is_ok_and(|it| !it.is_file()) {
        return Err(
            "a snapshot of etcd is not read from a pipe: save it to a file first".to_owned()
        );
    }
    let file = File::open(path).map_err(|error| unopened(path, error))?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(format!(
            "{} is in use by an etcd: stop it first, or take the file that `etcdctl snapshot save` makes",
            path.display()
        )),
        // Some file systems know no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

fn restored(args: &RestoreArgs, from: &Path, node: &NewNode, new: &FromEtcd) -> String {
    let FromEtcd { revision, keys, leases, had_users, has_sum } = new;
    let unchecked = "          the file has no checksum: that of a stopped etcd has none, a saved snapshot would have one\n";
    let users = "          \
        one had to sign in to that etcd, and its users are not taken over: EVERYBODY may read and write the new store.\n          \
        Make an admin before others can reach it: conuresh user add NAME --admin\n";
    format!(
        "restored  {} and {} of {}\n          into {}, as {} of the new cluster {}\n          its revisions go on behind \
         {revision}; earlier ones count as compacted\n{}{}start it with: conure-db --node-id {} --data-dir {}\n",
        count(keys, "key"),
        count(leases, "lease"),
        from.display(),
        args.data_dir.display(),
        node.name,
        node.cluster_id,
        if *has_sum { "" } else { unchecked },
        if *had_users { users } else { "" },
        node.name,
        word(&args.data_dir),
    )
}
