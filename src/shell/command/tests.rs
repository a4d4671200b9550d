//! Tests of command parsing and its error messages.

use super::*;
use crate::client::Keys;
use crate::shell::lexer::split;
use crate::types::AskedBy;

fn read(line: &str) -> Result<Command, String> {
    let words = split(line.as_bytes()).unwrap();
    parse(words).map(|command| command.unwrap()).map_err(|why| why.to_string())
}

#[test]
fn values_come_from_words_files_and_standard_input() {
    let value = |line: &str| match read(line).unwrap() {
        Command::Put { value, .. } => value,
        other => panic!("{other:?}"),
    };
    assert_eq!(value("put k v"), ValueSource::Word(b"v".to_vec()));
    assert_eq!(value("put k ''"), ValueSource::Word(Vec::new()));
    assert_eq!(value("put k '--file'"), ValueSource::Word(b"--file".to_vec()));
    assert_eq!(value("put k --file /tmp/x"), ValueSource::File("/tmp/x".into()));
    assert_eq!(value("put k --file=/tmp/x"), ValueSource::File("/tmp/x".into()));
    assert_eq!(value("put k -"), ValueSource::Stdin);
    assert_eq!(value("put k '-'"), ValueSource::Word(b"-".to_vec()));
    assert_eq!(value("put -- k -"), ValueSource::Word(b"-".to_vec()));
    assert_eq!(value("put -- -k --x"), ValueSource::Word(b"--x".to_vec()));
}

#[test]
fn options_are_accepted_anywhere_after_command() {
    let read = |line| read(line).unwrap();
    assert_eq!(read("put --if-absent k v"), read("put k v --if-absent"));
    assert_eq!(
        read("delete k --if-revision 7"),
        Command::Delete { key: b"k".to_vec(), condition: Condition::ModRevision(7) }
    );
    assert_eq!(read("get k --help"), Command::Help(Some("get")));
    assert_eq!(
        read("del --prefix a"),
        Command::DeletePrefix { prefix: b"a".to_vec(), confirmed: false, is_batched: false }
    );
    assert_eq!(
        read("join n2 h:1 --http-addr h:2 --nonvoter"),
        Command::Join(Join {
            id: "n2".to_owned(),
            raft_addr: "h:1".to_owned(),
            http_addr: Some("h:2".to_owned()),
            nonvoter: true,
            asked_by: AskedBy::Operator,
        })
    );
}

#[test]
fn scan_without_arguments_uses_defaults() {
    let Ok(Command::Scan { scan, limit, .. }) = read("scan") else { panic!() };
    assert_eq!((scan, limit), (Scan::default(), Limit::Default));
    for all in ["scan --limit all", "scan --limit 0"] {
        std::assert_matches!(read(all), Ok(Command::Scan { limit: Limit::AtMost(usize::MAX), .. }));
    }
}

#[test]
fn watch_takes_key_or_prefix() {
    let read = |line| read(line).unwrap();
    assert_eq!(
        read("watch k"),
        Command::Watch { watch: Watch::new(Keys::One("k".into())), with_meta: false }
    );
    let keys = Keys::Prefix("".into());
    assert_eq!(
        read("watch --from 7 --prefix '' --prev --meta"),
        Command::Watch { watch: Watch { keys, from: Some(7), previous: true }, with_meta: true }
    );
}

#[test]
fn invalid_command_reports_cause() {
    for (line, why) in [
        ("fetch k", "unknown command \"fetch\""),
        ("help fetch", "unknown command \"fetch\""),
        ("GET k", "unknown command \"GET\", did you mean `get`?"),
        ("get", "an argument is missing; usage: get KEY"),
        ("get ''", "the argument must not be empty"),
        ("get a b", "unexpected argument \"b\""),
        ("-s x get k", "unknown option \"-s\" before the command; run `conuresh --help`"),
        ("get k --limit 3", "get: unknown option --limit"),
        ("get k --stale --stale", "--stale is given more than once"),
        ("get k --stale=yes", "--stale takes no value"),
        ("get k --meta --out f", "mutually exclusive"),
        ("put k", "a value is missing"),
        ("put k v --file f", "mutually exclusive"),
        ("put k v --if-absent --if-revision 1", "mutually exclusive"),
        (
            "put k v --if-revision x",
            "invalid value \"x\" for --if-revision: expected a non-negative integer",
        ),
        ("put k v --ttl 30", "invalid duration \"30\" for --ttl"),
        ("put k v --if-revision", "--if-revision requires a value (N)"),
        ("delete", "a key is missing"),
        ("delete k --prefix p", "--prefix cannot be combined with a key"),
        ("scan --limit few", "invalid value \"few\" for --limit: expected a non-negative integer"),
        ("put n -5", "put it after --: `put n -- -5`"),
        ("put 'two words' --x=1", "`put \"two words\" -- --x=1`"),
        ("cas n -5 -6", "`cas n -- -5`"),
        (
            "get k --revision -1",
            "invalid value \"-1\" for --revision: expected a non-negative integer",
        ),
        ("diff 1", "an argument is missing; usage: diff FROM TO"),
        ("diff 1 x", "invalid revision \"x\""),
        ("watch", "a key or --prefix is missing"),
        ("watch k --prefix p", "a key and --prefix are mutually exclusive"),
        ("watch k --from 0", "--from must be at least 1"),
    ] {
        let message = read(line).unwrap_err();
        assert!(message.contains(why), "{line}: {message}");
    }
}
