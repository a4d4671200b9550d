//! `--auth-token` and `--auth-token-ttl`. Tokens are always ConureDB's own. Like JWTs they are signed and valid at every
//! member, so only their lifetime is taken from the flags.

use std::collections::BTreeMap;
use std::time::Duration;

use conure_storage::text;

use super::values::{Value, Values};

/// etcd's default.
const JWT_TTL: Duration = Duration::from_mins(5);

const JWT_OPTIONS: [&str; 4] = ["priv-key", "pub-key", "sign-method", "ttl"];

/// Returns whether tokens are of the kind that etcd extends with each use.
pub fn are_simple(values: &Values) -> bool {
    values.get("auth-token").is_none_or(|value| value.items().next() == Some("simple"))
}

/// Returns the lifetime of a token, if the flags set one.
pub fn ttl(values: &Values, warnings: &mut Vec<String>) -> Result<Option<Duration>, String> {
    match values.get("auth-token") {
        Some(value) if value.items().next() == Some("jwt") => jwt_ttl(value, warnings).map(Some),
        Some(value) if value.items().next() != Some("simple") => {
            Err(value.invalid("simple or jwt,OPTION=VALUE,…"))
        }
        _ => {
            let seconds = values.get("auth-token-ttl").map(Value::number).transpose()?;
            Ok(seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs))
        }
    }
}

fn jwt_ttl(value: &Value, warnings: &mut Vec<String>) -> Result<Duration, String> {
    let (origin, mut options) = (&value.origin, BTreeMap::new());
    for item in value.items().skip(1) {
        let (name, text) =
            item.split_once('=').ok_or_else(|| value.invalid("jwt,OPTION=VALUE,…"))?;
        if !JWT_OPTIONS.contains(&name) {
            warnings.push(format!("{origin}: ignoring the unknown option {name}"));
        } else if !text.is_empty() && options.insert(name, text).is_some() {
            return Err(value.invalid(format_args!("{name} only once")));
        }
    }
    let Some(key) = options.get("priv-key") else {
        return Err(format!(
            "{origin} has no priv-key, so it only verifies tokens that are signed elsewhere. ConureDB accepts only its own; \
             remove the flag, and give the clients passwords or certificates"
        ));
    };
    std::fs::File::open(key).map_err(|error| format!("{origin}: cannot read {key}: {error}"))?;
    warnings.push(format!("{origin}: only the ttl applies. Tokens are ConureDB's own, not JWTs, and {key} does not sign them"));
    let ttl = options.get("ttl").map_or(Some(JWT_TTL), |it| text::duration(it).ok());
    ttl.filter(|it| !it.is_zero()).ok_or_else(|| value.invalid("a ttl such as 10m"))
}

#[cfg(test)]
mod tests {
    use super::super::values::tests::read;

    #[test]
    fn jwt_sets_the_lifetime_and_needs_a_private_key() {
        let ttl = |token| {
            super::ttl(&read(&format!("--auth-token-ttl=7 --auth-token={token}"))?, &mut Vec::new())
        };
        for (token, seconds) in [
            ("simple", 7),
            ("jwt,priv-key=/dev/null", 300),
            ("jwt,priv-key=/dev/null,ttl=1m30s", 90),
        ] {
            assert_eq!(ttl(token).unwrap().unwrap().as_secs(), seconds);
        }
        for (token, error) in [
            ("jwt,pub-key=/dev/null", "signed elsewhere"),
            ("jwt,priv-key=/dev/null,ttl=x", "a ttl"),
            ("jws", "simple or jwt"),
        ] {
            assert!(ttl(token).unwrap_err().contains(error), "{token}");
        }
    }
}
