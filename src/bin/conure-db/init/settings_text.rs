//! Edits of a YAML file that replace top-level entries, and keep all other lines and comments.

/// The text of a settings file, in which every line ends in a line feed.
#[derive(Default)]
pub struct SettingsText(String);

impl SettingsText {
    pub fn new(text: &str) -> SettingsText {
        SettingsText(
            text.replace("\r\n", "\n")
                .split_terminator(['\r', '\n'])
                .map(|line| format!("{line}\n"))
                .collect(),
        )
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Sets a key to a string, which every setting accepts.
    pub fn set(&mut self, key: &str, value: &str) {
        self.remove(key);
        self.0 += &format!("{key}: {}\n", serde_json::Value::from(value));
    }

    /// Sets a section whose values have several lines. Empty values are left out.
    pub fn set_section(&mut self, name: &str, entries: &[(&str, String)]) {
        self.remove(name);
        self.0 += &format!("{name}:\n");
        for (key, value) in entries.iter().filter(|(_, value)| !value.is_empty()) {
            self.0 += &format!("  {key}: |\n");
            self.0.extend(value.lines().map(|line| format!("    {line}\n")));
        }
    }

    /// Appends the lines of `other`, whose entries replace those with the same key.
    pub fn append(&mut self, other: &SettingsText) {
        other.0.lines().filter_map(top_level_key).for_each(|key| self.remove(key));
        self.0 += &other.0;
    }

    fn remove(&mut self, key: &str) {
        let mut is_inside = false;
        let kept = self.0.split_inclusive('\n').filter(|line| {
            is_inside = top_level_key(line).map_or(is_inside, |found| found == key);
            !is_inside || line.starts_with('#')
        });
        self.0 = kept.collect();
    }
}

fn top_level_key(line: &str) -> Option<&str> {
    let (key, _) = line.split_once(':').filter(|_| !line.starts_with([' ', '\t', '#', '-']))?;
    Some(key.trim_matches([' ', '"', '\'']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_a_section_keeps_the_other_entries_and_comments() {
        let mut text = SettingsText::new(
            "a: 1\r\ntls:\r\n  key: |\r\n    old\r\n\r\n# mine: yes\r\ntls_mixed: true",
        );
        text.set_section("tls", &[("key", "new\nlines\n".to_owned()), ("crl", String::new())]);
        text.append(&SettingsText::new("a: 2\n"));
        assert_eq!(
            text.as_str(),
            "# mine: yes\ntls_mixed: true\ntls:\n  key: |\n    new\n    lines\na: 2\n"
        );
    }
}
