//! Specifications of the backup, import and maintenance commands.

use super::{AT, LIMIT, REVISION, STALE, flag, option};
use crate::shell::spec::Spec;

pub(crate) const BACKUP: Spec = Spec {
    name: "backup",
    aliases: &[],
    usage: "backup FILE",
    about: "save a backup of the whole store to a file; writes continue meanwhile. `-` is standard \
        output. Restore it with `conure-db restore`",
    options: &[
        STALE,
        flag("--plain", "do not encrypt the backup, even if the node has a key"),
        flag("--raft-only", "leave out the eventual store, which otherwise goes to FILE.eventual"),
    ],
    arguments: 1..=1,
    examples: &["backup conuredb.backup", "backup - --stale"],
};

pub(crate) const UNDO: Spec = Spec {
    name: "undo",
    aliases: &[],
    usage: "undo KEY | undo --prefix PREFIX",
    about: "reverse the last change of a key, or restore deleted keys; with --prefix, it restores the keys that existed at \
        a revision or a time and are missing now, from the history or the continuous backup, and skips expired keys and \
        keys with a lease",
    options: &[
        option("--prefix", "PREFIX", "restore the keys with this prefix"),
        option("--revision", "N", "as they were at this revision"),
        option("--at", "TIME", "as they were at 2026-12-24T09:30:00Z, or '5m ago'"),
        flag("--exact", "with --prefix, also reset changed keys and delete newer ones"),
        flag("--dry-run", "show the change or count the keys, and write nothing"),
        flag("--yes", "skip the confirmation"),
    ],
    arguments: 0..=1,
    examples: &[
        "undo color",
        "undo color --at '1h ago'",
        "undo --prefix app/ --at '5m ago'",
        "undo --prefix app/ --revision 41 --exact",
    ],
};

pub(crate) const EXPORT: Spec = Spec {
    name: "export",
    aliases: &[],
    usage: "export FILE",
    about: "export keys and values as JSON Lines, CSV or a JSON object; all are read at one revision. `-` is standard output",
    options: &[
        option("--prefix", "PREFIX", "export only the keys with this prefix"),
        option(
            "--format",
            "TYPE",
            "jsonl, json, csv or tsv (default: jsonl, unless FILE ends in .csv or .tsv)",
        ),
    ],
    arguments: 1..=1,
    examples: &[
        "export all.ndjson",
        "export settings.csv",
        "export --prefix user/ --format json -",
    ],
};

pub(crate) const IMPORT: Spec = Spec {
    name: "import",
    aliases: &[],
    usage: "import FILE",
    about: "import keys and values from JSON Lines, CSV, TSV, .env, .properties, JSON or YAML; `-` \
        reads standard input (not at the prompt or in piped commands)",
    options: &[
        option("--prefix", "PREFIX", "put this before each key"),
        flag("--dry-run", "print the keys and values, and write nothing"),
        option(
            "--format",
            "TYPE",
            "jsonl, json, csv, tsv, env, properties, yaml or scan (default: detected)",
        ),
        option("--separator", "CHAR", "the separator of a table (default: detected)"),
        flag("--header", "the first row of a table names its columns"),
        flag("--no-header", "the first row of a table is data"),
        option("--from-line", "N", "resume an interrupted import at line N"),
    ],
    arguments: 1..=1,
    examples: &[
        "import settings.csv --dry-run",
        "import .env --prefix app/",
        "import all.ndjson --from-line 4097",
    ],
};

pub(crate) const COMPACT: Spec = Spec {
    name: "compact",
    aliases: &[],
    usage: "compact",
    about: "shrink the database file of the connected node, and apply its setting of compression to existing values; like \
        `etcdctl defrag`, it discards no history. Waits until the compaction has finished",
    options: &[flag("--no-wait", "start the compaction and return immediately")],
    arguments: 0..=0,
    examples: &["compact"],
};

pub(crate) const LOG_LEVEL: Spec = Spec {
    name: "log-level",
    aliases: &[],
    usage: "log-level [FILTER]",
    about: "show or change the log filter of the connected node; a change lasts until the node restarts",
    options: &[],
    arguments: 0..=1,
    examples: &["log-level", "log-level debug", "log-level info,conuredb::http=debug"],
};

pub(crate) const USAGE: Spec = Spec {
    name: "du",
    aliases: &[],
    usage: "du [PREFIX]",
    about: "show the size of each folder, largest first; a size covers keys and values, without history",
    options: &[
        option("--prefix", "PREFIX", "same as the PREFIX argument"),
        option(
            "--delimiter",
            "TEXT",
            "the end of a folder's name (default: /); if empty, show only the total",
        ),
        LIMIT,
        REVISION,
        AT,
        STALE,
    ],
    arguments: 0..=1,
    examples: &["du", "du /registry/ --limit 10", "du session: --delimiter :"],
};
