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

impl Access {
    pub(super) fn change(
        &mut self,
        change: &AccessChange,
        now_ms: u64,
    ) -> Result<(), AccessRefusal> {
        self.change_at(change, now_ms, &AccessRules::CURRENT)
    }
}

fn access_with(changes: &[AccessChange]) -> Access {
    let mut access = Access::default();
    changes.iter().for_each(|change| access.change(change, 0).expect("the change is valid"));
    access
}

#[test]
fn last_admin_cannot_be_removed() {
    let mut access = Access::default();
    let refused = access.change(&set_user("ada", &[]), 0);
    assert_eq!(refused, Err(AccessRefusal::NoAdminLeft));
    let mut access = access_with(&[set_user("ada", &[ADMIN]), set_user("bob", &[])]);
    let before = access.clone();
    let remove = |name: &str| AccessChange::RemoveUser { name: name.to_owned() };
    assert_eq!(access.change(&remove("ada"), 0), Err(AccessRefusal::NoAdminLeft));
    assert_eq!(access.change(&set_user("ada", &[]), 0), Err(AccessRefusal::NoAdminLeft));
    assert_eq!(access, before, "a refused change changes nothing");
    access.change(&remove("bob"), 0).expect("bob is not an admin");
    assert_eq!(
        access.change(&remove("ada"), 0),
        Err(AccessRefusal::NoAdminLeft),
        "ada is the last admin"
    );
    assert_eq!(access.epoch, before.epoch + 1);
    let password = Some("hash".to_owned());
    let misspelled = AccessChange::SetUser { name: "adda".to_owned(), roles: None, password };
    assert_eq!(access.change(&misspelled, 0), Err(AccessRefusal::NoUser("adda".to_owned())));
}

#[test]
fn tokens_end_by_expiry_eviction_or_password_change() {
    let token = |hash: u8, ttl_ms| AccessChange::AddToken {
        hash: [hash; 32],
        user: "ada".to_owned(),
        ttl_ms,
    };
    let mut access =
        access_with(&[set_user("ada", &[ADMIN]), token(1, 10), token(2, 0), token(3, 90)]);
    let epoch = access.epoch;
    assert_eq!(user_of(&access, &[1; 32], 9), Some("ada"));
    assert_eq!(user_of(&access, &[1; 32], 10), None);
    assert_eq!(user_of(&access, &[2; 32], u64::MAX), Some("ada"));
    for hash in 4..=MAX_TOKENS_OF_USER as u8 + 10 {
        let rules = AccessRules { evicts_stored_tokens: true, ..AccessRules::CURRENT };
        access.change_at(&token(hash, 90), 10, &rules).unwrap();
    }
    assert_eq!(access.tokens.len(), MAX_TOKENS_OF_USER);
    assert_eq!(user_of(&access, &[2; 32], 10), Some("ada"), "a non-expiring token is not evicted");
    assert_eq!(user_of(&access, &[3; 32], 10), None, "the oldest expiring token was evicted");
    assert_eq!(access.epoch, epoch, "a login revokes no permission");
    let password = Some("hash".to_owned());
    let change = AccessChange::SetUser { name: "ada".to_owned(), roles: None, password };
    access.change(&change, 10).unwrap();
    assert!(access.tokens.is_empty() && access.users["ada"].roles == [ADMIN]);
}

#[test]
fn removing_a_role_revokes_its_permissions() {
    let set = AccessChange::SetRole { name: "app".to_owned(), role: role(&["app/"], &[]) };
    let mut access = access_with(&[set_user("ada", &[ADMIN]), set, set_user("bob", &["app"])]);
    let prefix_range = |prefix: &str| KeyRange::prefix(prefix.to_owned());
    let permissions_of_bob = |access: &Access| {
        let permissions = access.permissions_of("bob").unwrap();
        (
            permissions.may_read(&prefix_range("app/")),
            permissions.may_read(&prefix_range("ap")),
            permissions.may_monitor(),
        )
    };
    assert_eq!(permissions_of_bob(&access), (true, false, false));
    access
        .change(&AccessChange::RemoveRole { name: "app".to_owned() }, 0)
        .expect("the role exists");
    assert_eq!(permissions_of_bob(&access), (false, false, false));
    assert!(access.permissions_of("nobody").is_none());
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
fn etcd_users_have_no_effect_until_auth_is_enabled() {
    let mut access = Access::default();
    let mut apply = |change: AccessChange| access.change(&change, 0).map(|()| access.is_open());
    assert_eq!(apply(enable()), Err(AccessRefusal::NoRootUser));
    assert_eq!(apply(add_user(ROOT, None)), Ok(true));
    assert_eq!(apply(enable()), Err(AccessRefusal::NoRootRole));
    assert_eq!(apply(grant(ROOT, ROOT)), Ok(true));
    assert_eq!(apply(enable()), Err(AccessRefusal::NoRootPassword), "no admin could log in");
    let token = |hash| AccessChange::AddToken { hash, user: ROOT.to_owned(), ttl_ms: 0 };
    assert_eq!(apply(token([1; 32])), Err(AccessRefusal::Disabled));
    let (user, password) = (ROOT.to_owned(), "hash".to_owned());
    assert_eq!(apply(account(AccountChange::SetPassword { user, password })), Ok(true));
    assert_eq!(apply(enable()), Ok(false));
    assert_eq!(apply(token([1; 32])), Ok(false));

    let user = || ROOT.to_owned();
    for refused in [
        AccountChange::RemoveUser { user: user() },
        AccountChange::RevokeRole { user: user(), role: user() },
        AccountChange::RemoveRole { role: user() },
    ] {
        assert_eq!(apply(account(refused)), Err(AccessRefusal::RootStays));
    }
    let remove = AccessChange::RemoveUser { name: user() };
    assert_eq!(apply(remove.clone()), Err(AccessRefusal::NoAdminLeft), "also refused over HTTP");
    assert_eq!(apply(account(AccountChange::Disable)), Ok(true));
    assert_eq!(apply(remove), Ok(true));
}

#[test]
fn http_user_enables_auth_if_an_admin_can_log_in() {
    let mut access = access_with(&[add_user(ROOT, None), grant(ROOT, ROOT)]);
    let bob = set_user("bob", &[]);
    assert_eq!(access.change(&bob, 0), Err(AccessRefusal::NoAdminLeft), "root has no password");
    assert!(access.is_open());
    access.change(&set_user("ada", &[ADMIN]), 0).unwrap();
    assert!(!access.is_open());

    let mut access = access_with(&[add_user(ROOT, Some("hash")), grant(ROOT, ROOT), bob]);
    assert!(!access.is_open());
    access.change(&account(AccountChange::Disable), 0).expect("disabling succeeds");
    assert!(access.is_open() && access.users.len() == 2);
}

#[test]
fn both_apis_change_the_same_prefix_permission() {
    let set = AccessChange::SetRole { name: "app".to_owned(), role: role(&["app/"], &["app/"]) };
    let mut access = access_with(&[set]);
    let range = |start: &'static str, end: Option<&'static str>| KeyRange {
        start: start.into(),
        end: end.map(Into::into),
    };
    let grant = |access: &mut Access, range: KeyRange, read, write| {
        let permission = RangePermission { range, read, write };
        let change = AccountChange::GrantKeys { role: "app".to_owned(), right: permission };
        access.change(&account(change), 0).expect("the grant succeeds");
    };
    grant(&mut access, range("app/", Some("app0")), true, false);
    assert_eq!(access.roles["app"], role(&["app/"], &[]));
    grant(&mut access, range("\0", None), false, true);
    assert_eq!(access.roles["app"], role(&["app/"], &[""]));
    let revoke = |range| {
        let role = "app".to_owned();
        account(AccountChange::RevokeKeys { role, range })
    };
    access.change(&revoke(range("\0", None)), 0).expect("the permission was granted");
    let again = access.change(&revoke(range("\0", None)), 0);
    assert_eq!(again, Err(AccessRefusal::KeysNotGranted("app".to_owned())));

    // Ranges adjacent to an existing permission.
    grant(&mut access, range("a", Some("app/")), true, false);
    grant(&mut access, range("app0", Some("c")), true, true);
    access.change(&add_user("bob", None), 0).unwrap();
    access.change(&self::grant("bob", "app"), 0).unwrap();
    let permissions = access.permissions_of("bob").unwrap();
    assert!(
        permissions.may_read(&range("a", Some("c")))
            && !permissions.may_read(&range("a", Some("d")))
    );
    assert!(
        permissions.may_write(&range("b", Some("c")))
            && !permissions.may_write(&range("a", Some("c")))
    );
    assert_eq!(access.keys_of("app").unwrap().len(), 3);
    access
        .change(&AccessChange::SetRole { name: "app".to_owned(), role: role(&[], &[]) }, 0)
        .unwrap();
    assert_eq!(access.keys_of("app"), Some(Vec::new()), "SetRole replaces all permissions");
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(b'a'), Just(b'b'), Just(0x7f)], 0..3)
}

#[test]
fn prefix_grants_exactly_its_range() {
    let role = role(&["app/"], &[]);
    let permissions = RolePermissions { roles: vec![&role], ..RolePermissions::default() };
    let up_to = |end: &'static str| KeyRange { start: "app/".into(), end: Some(end.into()) };
    assert_eq!(KeyRange::prefix("app/"), up_to("app0"));
    let ends = ["app/x", "app0", "app0\0", "app1", "apq/"];
    assert_eq!(
        ends.map(|end| permissions.may_read(&up_to(end))),
        [true, true, false, false, false]
    );
}

proptest! {
    #[test]
    fn key_is_authorized_like_its_single_key_range(read in "[ab]{0,2}", write in "[ab]{0,2}", start in "[ab]{1,2}", key in "[ab]{1,3}") {
        let role = role(&[&read], &[&write]);
        let permission = RangePermission { range: KeyRange { start: start.into(), end: None }, read: true, write: false };
        let permissions = RolePermissions { roles: vec![&role], ranges: vec![&permission], ..RolePermissions::default() };
        let key = crate::types::Key::new(key).unwrap();
        prop_assert_eq!(permissions.may_read_key(&key), permissions.may_read(&KeyRange::only(&key)));
        prop_assert_eq!(permissions.may_write_key(&key), permissions.may_write(&KeyRange::only(&key)));
    }

    /// Checks against all keys of up to four bytes from the same alphabet and its neighbouring bytes.
    #[test]
    fn range_is_readable_only_if_all_its_keys_are(prefixes in proptest::collection::vec(bytes(), 0..3), start in bytes(), end in proptest::option::of(bytes())) {
        let texts: Vec<String> = prefixes.iter().map(|it| String::from_utf8(it.clone()).expect("ASCII")).collect();
        let role = Role { read: texts, ..Role::default() };
        let permissions = RolePermissions { roles: vec![&role], ..RolePermissions::default() };
        let range = KeyRange { start: start.into(), end: end.map(Into::into) };
        let alphabet = [0, b'a', b'b', b'c', 0x7f, 0x80, 0xff];
        let mut keys: Vec<Vec<u8>> = vec![Vec::new()];
        let mut longer = keys.clone();
        for _ in 0..4 {
            longer = longer.iter().flat_map(|key| alphabet.map(|byte| [&key[..], &[byte]].concat())).collect();
            keys.extend(longer.iter().cloned());
        }
        let is_allowed = |key: &Vec<u8>| prefixes.iter().any(|prefix| key.starts_with(prefix));
        if permissions.may_read(&range) {
            let inside = keys.iter().filter(|key| range.contains(key));
            for key in inside {
                prop_assert!(is_allowed(key), "{key:?} of {range:?} by {prefixes:?}");
            }
        } else if prefixes.len() == 1 && !range.is_empty() {
            prop_assert!(keys.iter().any(|key| range.contains(key) && !is_allowed(key)));
        }
    }
}

/// Returns the owner of a token, if the token is valid at `now_ms`.
fn user_of<'a>(access: &'a Access, hash: &TokenHash, now_ms: u64) -> Option<&'a str> {
    access.tokens.get(hash).filter(|token| token.is_valid_at(now_ms)).map(|token| &*token.user)
}
