//! The user's own values, from an export, in place of random bytes.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;

/// At least one value.
#[derive(Clone)]
pub struct Samples(Arc<[Bytes]>);

#[derive(Deserialize)]
struct Line {
    value: Option<String>,
    value_base64: Option<String>,
}

impl Samples {
    /// Reads a file of JSON Lines.
    pub fn read(path: &str) -> Result<Samples, String> {
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
        text.and_then(|text| Samples::parse(&text)).map_err(|cause| {
            format!("{cause}; give a UTF-8 file from `conuresh export --format jsonl`")
        })
    }

    fn parse(text: &str) -> Result<Samples, String> {
        let lines = (1..)
            .zip(text.trim_start_matches('\u{feff}').lines())
            .filter(|(_, line)| !line.trim().is_empty());
        let values = lines.map(|(number, line)| {
            parse_value(line).map_err(|cause| format!("line {number}: {cause}"))
        });
        let values: Arc<[Bytes]> = values.collect::<Result<_, _>>()?;
        if values.is_empty() { Err("the file has no values".into()) } else { Ok(Samples(values)) }
    }

    /// Returns the value of key `number` in `generation`. Each write of a key takes the next one.
    pub fn value(&self, number: usize, generation: u32) -> Bytes {
        self.0[(number + generation as usize) % self.0.len()].clone()
    }

    pub fn mean_bytes(&self) -> u64 {
        (self.0.iter().map(Bytes::len).sum::<usize>() / self.0.len()) as u64
    }
}

fn parse_value(line: &str) -> Result<Bytes, Box<dyn std::error::Error>> {
    match serde_json::from_str(line)? {
        Line { value: Some(text), .. } => Ok(text.into()),
        Line { value_base64: Some(encoded), .. } => Ok(STANDARD.decode(encoded)?.into()),
        Line { .. } => Err("it has no value".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_text_and_binary_values_and_names_a_bad_line() {
        let samples =
            Samples::parse("\u{feff}{\"value\":\"a\"}\r\n\r\n{\"value_base64\":\"/w==\"}").unwrap();
        assert_eq!(
            [0, 1, 2].map(|generation| samples.value(0, generation)),
            [&b"a"[..], b"\xff", b"a"]
        );
        assert_eq!(Samples::parse("\n{}").err().unwrap(), "line 2: it has no value");
        assert!(Samples::parse("").is_err());
    }
}
