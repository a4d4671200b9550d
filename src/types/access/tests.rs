use proptest::prelude::*;

use super::*;
use crate::types::KeyRange;

fn role(read: &[&str], write: &[&str]) -> Role {
    let texts = |prefixes: &[&str]| prefixes.iter().map(ToString::to_string).collect();
    Role { read: texts(read), write: texts(write), ..Role::default() }
}

fn set_user(name: &str, roles: &[&str]) -> AccessChange {
    let roles = Some(roles.iter().map(ToString::to_string).collect());
    AccessChange::SetUser { name: name.to_owned(), roles, password: None }
}

fn with(changes: &[AccessChange]) -> Access {
    let mut access = Access::default();
    changes.iter().for_each(|change| access.change(change, 0).expect("a good change"));
    access
}

#[test]
fn somebody_can_always_change_users_unless_there_are_none() {
    let mut access = Access::default();
    let refused = access.change(&set_user("ada", &[]), 0);
    assert_eq!(refused, Err(AccessRefusal::NoAdminLeft));
    let mut access = with(&[set_user("ada", &[ADMIN]), set_user("bob", &[])]);
    let before = access.clone();
    let remove = |name: &str| AccessChange::RemoveUser { name: name.to_owned() };
    assert_eq!(access.change(&remove("ada"), 0), Err(AccessRefusal::NoAdminLeft));
    assert_eq!(access.change(&set_user("ada", &[]), 0), Err(AccessRefusal::NoAdminLeft));
    assert_eq!(access, before, "a refused change changes nothing");
    access.change(&remove("bob"), 0).expect("one who is no admin");
    assert_eq!(access.change(&remove("ada"), 0), Err(AccessRefusal::NoAdminLeft), "the last one");
    assert_eq!(access.epoch, before.epoch + 1);
    let password = Some("hash".to_owned());
    let misspelt = AccessChange::SetUser { name: "adda".to_owned(), roles: None, password };
    assert_eq!(access.change(&misspelt, 0), Err(AccessRefusal::NoUser("adda".to_owned())));
}

#[test]
fn tokens_end_with_their_time_their_user_and_the_password() {
    let token = |hash: u8, ttl_ms| AccessChange::AddToken {
        hash: [hash; 32],
        user: "ada".to_owned(),
        ttl_ms,
    };
    let mut access = with(&[set_user("ada", &[ADMIN]), token(1, 10), token(2, 0), token(3, 90)]);
    let epoch = access.epoch;
    assert_eq!(access.user_of(&[1; 32], 9), Some("ada"));
    assert_eq!(access.user_of(&[1; 32], 10), None);
    assert_eq!(access.user_of(&[2; 32], u64::MAX), Some("ada"));
    for hash in 4..=MAX_TOKENS_OF_USER as u8 + 10 {
        access.change(&token(hash, 90), 10).expect("a login");
    }
    assert_eq!(access.tokens.len(), MAX_TOKENS_OF_USER);
    assert_eq!(access.user_of(&[2; 32], 10), Some("ada"), "it lasts until it is removed");
    assert_eq!(access.user_of(&[3; 32], 10), None, "the oldest of the others made room");
    assert_eq!(access.epoch, epoch, "a login takes no right away");
    let password = Some("hash".to_owned());
    let change = AccessChange::SetUser { name: "ada".to_owned(), roles: None, password };
    access.change(&change, 10).expect("a new password");
    assert!(access.tokens.is_empty() && access.users["ada"].roles == [ADMIN]);
}

#[test]
fn a_role_that_goes_takes_its_rights_along() {
    let set = AccessChange::SetRole { name: "app".to_owned(), role: role(&["app/"], &[]) };
    let mut access = with(&[set_user("ada", &[ADMIN]), set, set_user("bob", &["app"])]);
    let all_of = |prefix: &str| KeyRange::prefix(prefix.to_owned());
    let may = |access: &Access| {
        let rights = access.rights_of("bob").expect("a user");
        (rights.may_read(&all_of("app/")), rights.may_read(&all_of("ap")), rights.may_monitor())
    };
    assert_eq!(may(&access), (true, false, false));
    access.change(&AccessChange::RemoveRole { name: "app".to_owned() }, 0).expect("it is there");
    assert_eq!(may(&access), (false, false, false));
    assert!(access.rights_of("nobody").is_none());
}

fn account(change: AccountChange) -> AccessChange {
    AccessChange::Account(change)
}

fn add_user(user: &str, password: Option<&str>) -> AccessChange {
    let password = password.map(str::to_owned);
    account(AccountChange::AddUser { user: user.to_owned(), password })
}

fn grant(user: &str, role: &str) -> AccessChange {
    account(AccountChange::GrantRole { user: user.to_owned(), role: role.to_owned() })
}

fn enable() -> AccessChange {
    account(AccountChange::Enable)
}

#[test]
fn users_of_etcd_guard_nothing_before_somebody_enables_it() {
    let mut access = Access::default();
    let mut makes = |change: AccessChange| access.change(&change, 0).map(|()| access.is_open());
    assert_eq!(makes(enable()), Err(AccessRefusal::NoRootUser));
    assert_eq!(makes(add_user(ROOT, None)), Ok(true));
    assert_eq!(makes(enable()), Err(AccessRefusal::NoRootRole));
    assert_eq!(makes(grant(ROOT, ROOT)), Ok(true));
    assert_eq!(makes(enable()), Err(AccessRefusal::NoRootPassword), "nobody could come in");
    let token = |hash| AccessChange::AddToken { hash, user: ROOT.to_owned(), ttl_ms: 0 };
    assert_eq!(makes(token([1; 32])), Err(AccessRefusal::Disabled));
    let (user, password) = (ROOT.to_owned(), "hash".to_owned());
    assert_eq!(makes(account(AccountChange::SetPassword { user, password })), Ok(true));
    assert_eq!(makes(enable()), Ok(false));
    assert_eq!(makes(token([1; 32])), Ok(false));

    let user = || ROOT.to_owned();
    for refused in [
        AccountChange::RemoveUser { user: user() },
        AccountChange::RevokeRole { user: user(), role: user() },
        AccountChange::RemoveRole { role: user() },
    ] {
        assert_eq!(makes(account(refused)), Err(AccessRefusal::RootStays));
    }
    let remove = AccessChange::RemoveUser { name: user() };
    assert_eq!(makes(remove.clone()), Err(AccessRefusal::NoAdminLeft), "over HTTP neither");
    assert_eq!(makes(account(AccountChange::Disable)), Ok(true));
    assert_eq!(makes(remove), Ok(true));
}

#[test]
fn a_user_that_is_set_over_http_closes_the_store_for_those_who_can_come_in() {
    let mut access = with(&[add_user(ROOT, None), grant(ROOT, ROOT)]);
    let bob = set_user("bob", &[]);
    assert_eq!(access.change(&bob, 0), Err(AccessRefusal::NoAdminLeft), "root has no password");
    assert!(access.is_open());
    access.change(&set_user("ada", &[ADMIN]), 0).expect("an admin");
    assert!(!access.is_open());

    let mut access = with(&[add_user(ROOT, Some("hash")), grant(ROOT, ROOT), bob]);
    assert!(!access.is_open());
    access.change(&account(AccountChange::Disable), 0).expect("root's wish");
    assert!(access.is_open() && access.users.len() == 2);
}

#[test]
fn both_apis_change_the_same_right_to_what_is_behind_a_prefix() {
    let set = AccessChange::SetRole { name: "app".to_owned(), role: role(&["app/"], &["app/"]) };
    let mut access = with(&[set]);
    let range = |start: &'static str, end: Option<&'static str>| KeyRange {
        start: start.into(),
        end: end.map(Into::into),
    };
    let grant = |access: &mut Access, range: KeyRange, read, write| {
        let right = RangeRight { range, read, write };
        let change = AccountChange::GrantKeys { role: "app".to_owned(), right };
        access.change(&account(change), 0).expect("a right");
    };
    grant(&mut access, range("app/", Some("app0")), true, false);
    assert_eq!(access.roles["app"], role(&["app/"], &[]));
    grant(&mut access, range("\0", None), false, true);
    assert_eq!(access.roles["app"], role(&["app/"], &[""]));
    let revoke = |range| {
        let role = "app".to_owned();
        account(AccountChange::RevokeKeys { role, range })
    };
    access.change(&revoke(range("\0", None)), 0).expect("it was given");
    let again = access.change(&revoke(range("\0", None)), 0);
    assert_eq!(again, Err(AccessRefusal::KeysNotGranted("app".to_owned())));

    // What goes on from where another right ends.
    grant(&mut access, range("a", Some("app/")), true, false);
    grant(&mut access, range("app0", Some("c")), true, true);
    access.change(&add_user("bob", None), 0).expect("a user");
    access.change(&self::grant("bob", "app"), 0).expect("a role");
    let rights = access.rights_of("bob").expect("a user");
    assert!(rights.may_read(&range("a", Some("c"))) && !rights.may_read(&range("a", Some("d"))));
    assert!(rights.may_write(&range("b", Some("c"))) && !rights.may_write(&range("a", Some("c"))));
    assert_eq!(access.keys_of("app").expect("a role").len(), 3);
    access
        .change(&AccessChange::SetRole { name: "app".to_owned(), role: role(&[], &[]) }, 0)
        .expect("a role");
    assert_eq!(access.keys_of("app"), Some(Vec::new()), "it is set as a whole");
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(b'a'), Just(b'b'), Just(0x7f)], 0..3)
}

#[test]
fn a_prefix_opens_its_whole_range_and_not_one_key_more() {
    let role = role(&["app/"], &[]);
    let rights = Rights { roles: vec![&role], ..Rights::default() };
    let up_to = |end: &'static str| KeyRange { start: "app/".into(), end: Some(end.into()) };
    assert_eq!(KeyRange::prefix("app/"), up_to("app0"));
    let ends = ["app/x", "app0", "app0\0", "app1", "apq/"];
    assert_eq!(ends.map(|end| rights.may_read(&up_to(end))), [true, true, false, false, false]);
}

proptest! {
    #[test]
    fn a_key_is_judged_as_the_range_of_it_alone(read in "[ab]{0,2}", write in "[ab]{0,2}", start in "[ab]{1,2}", key in "[ab]{1,3}") {
        let role = role(&[&read], &[&write]);
        let right = RangeRight { range: KeyRange { start: start.into(), end: None }, read: true, write: false };
        let rights = Rights { roles: vec![&role], ranges: vec![&right], ..Rights::default() };
        let key = crate::types::Key::new(key).expect("a key");
        prop_assert_eq!(rights.may_read_key(&key), rights.may_read(&KeyRange::only(&key)));
        prop_assert_eq!(rights.may_write_key(&key), rights.may_write(&KeyRange::only(&key)));
    }

    /// Against all keys of up to four bytes of the same alphabet and its neighbours.
    #[test]
    fn a_range_may_be_read_if_all_its_keys_may(prefixes in proptest::collection::vec(bytes(), 0..3), start in bytes(), end in proptest::option::of(bytes())) {
        let texts: Vec<String> = prefixes.iter().map(|it| String::from_utf8(it.clone()).expect("ASCII")).collect();
        let role = Role { read: texts, ..Role::default() };
        let rights = Rights { roles: vec![&role], ..Rights::default() };
        let range = KeyRange { start: start.into(), end: end.map(Into::into) };
        let alphabet = [0, b'a', b'b', b'c', 0x7f, 0x80, 0xff];
        let mut keys: Vec<Vec<u8>> = vec![Vec::new()];
        let mut longer = keys.clone();
        for _ in 0..4 {
            longer = longer.iter().flat_map(|key| alphabet.map(|byte| [&key[..], &[byte]].concat())).collect();
            keys.extend(longer.iter().cloned());
        }
        let is_allowed = |key: &Vec<u8>| prefixes.iter().any(|prefix| key.starts_with(prefix));
        if rights.may_read(&range) {
            let inside = keys.iter().filter(|key| range.contains(key));
            for key in inside {
                prop_assert!(is_allowed(key), "{key:?} of {range:?} by {prefixes:?}");
            }
        } else if prefixes.len() == 1 && !range.is_empty() {
            prop_assert!(keys.iter().any(|key| range.contains(key) && !is_allowed(key)));
        }
    }
}
