//! The report of a restore or a recovery, with the instructions for starting the node.

use std::path::Path;

use conure_storage::storage::backup::restore::{NewNode, Restored};

use super::{RestoreArgs, shell_quote, taken_at};
use crate::keys::KeySource;
use crate::location;

pub fn describe_restore(
    args: &RestoreArgs,
    node: &NewNode,
    outcome: &Restored,
    location: Option<&str>,
) -> String {
    let (directory, header) = (args.data_dir.display(), &outcome.about);
    let address_hint = if args.quorum_is_lost && !outcome.is_eventual {
        "          give it the Raft address of an old member, at which those that return look for it\n"
    } else {
        ""
    };
    format!(
        "restored  revision {} of cluster {}, taken {}\n          into {directory}, as {} of {}\n\
         {}{address_hint}{}\n",
        header.revision,
        header.cluster_id,
        taken_at(header),
        node.name,
        describe_cluster(node, outcome),
        next_revision_line(outcome),
        start_instructions(node, &args.data_dir, &args.keys, outcome, location),
    )
}

/// Names what a restored node belongs to. An eventually consistent store keeps its ID.
pub fn describe_cluster(node: &NewNode, outcome: &Restored) -> String {
    match outcome.is_eventual {
        true => "the same store".to_owned(),
        false => format!("the new cluster {}", node.cluster_id),
    }
}

/// Returns instructions for starting the node in a newly restored directory, so that it continues `location`.
pub fn start_instructions(
    NewNode { name, .. }: &NewNode,
    directory: &Path,
    keys: &KeySource,
    outcome: &Restored,
    location: Option<&str>,
) -> String {
    let key_flag = keys.flag();
    // Returns a line of advice, and the setting between two texts.
    let backup = |folder: &str, before: &str, after: &str| match location
        .and_then(|it| location::setting_for(it, folder))
    {
        Some(setting) => (
            "          add the node's other settings to the command below; in a rehearsal, back up to another location\n",
            format!("{before}{}{after}", shell_quote(setting.as_ref())),
        ),
        None => (
            "          add the node's former settings, such as backup_to, to the command below\n",
            String::new(),
        ),
    };
    if !outcome.is_eventual {
        let (advice, backup_flag) = backup("", " --backup-to ", "");
        return format!(
            "{advice}          in etcd or metaStore mode, move the node's directories away, put this one where its conure.db was, and use its former command instead\n\
             start it with: conure-db --node-id {name} --data-dir {}{key_flag}{backup_flag}",
            shell_quote(directory)
        );
    }
    // An eventually consistent (KVS) node has its files in `data_dir/node_id`.
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.into());
    let data_dir = directory.parent().unwrap_or(&directory);
    let expected = data_dir.join(name);
    if directory != expected && directory.ends_with(crate::serve::EVENTUAL_DIR) {
        let (advice, backup_flag) = backup(&format!("/eventual/{name}"), " --backup-to ", "");
        return format!(
            "{advice}start it with: conure-db --node-id {name} --data-dir {} --eventual{key_flag}{backup_flag}",
            shell_quote(data_dir)
        );
    }
    let rename_step = match directory == expected {
        true => String::new(),
        false => format!("rename it to {}, and ", shell_quote(&expected)),
    };
    let (advice, variable) = backup(&format!("/{name}"), "CONURE_BACKUP_TO=", " ");
    let key_variable = keys.variable();
    format!(
        "{advice}{rename_step}start it with `{variable}{key_variable}conure-db kvs FILE`, where FILE sets node_id: {name:?} and data_dir: {data_dir:?}"
    )
}

/// Returns the line that reports the first revision of the restored store.
pub fn next_revision_line(outcome: &Restored) -> String {
    format!(
        "          next revision: {}; cursors and watches from before the restore are rejected\n",
        outcome.revision
    )
}
