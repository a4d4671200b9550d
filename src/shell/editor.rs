//! The interactive prompt, built on `reedline`: line editing, history, hints and the completion menu.

use std::borrow::Cow;

use reedline::{
    Color, ColumnarMenu, DefaultHinter, EditCommand, Emacs, FileBackedHistory, Hinter, History,
    HistoryItem, KeyCode, KeyModifiers, MenuBuilder, Prompt, PromptEditMode, PromptHistorySearch,
    PromptHistorySearchStatus, Reedline, ReedlineEvent, ReedlineMenu, Signal, ValidationResult,
    Validator, default_emacs_keybindings,
};

use super::complete::{Completions, ServerSource};
use super::exit::Failure;
use super::extra::Vocabulary;
use super::highlight::SyntaxHighlighter;
use super::lexer::spans;
use super::type_ahead::{self, Line};
use super::{files, print, script};
use crate::api::cluster::REPLICA_ROLE;
use crate::client::Status;

const MENU: &str = "completion";
const HISTORY_LINES: usize = 5_000;

/// The state of the connected node, as the prompt shows it.
pub(crate) struct NodeState {
    pub status: Status,
    /// A node that has lost its quorum still names its last leader, but is not ready.
    pub is_ready: bool,
}

pub(crate) struct Editor {
    reedline: Reedline,
}

impl Editor {
    pub(crate) fn new(vocabulary: Vocabulary, source: ServerSource) -> Result<Editor, Failure> {
        let mut keybindings = default_emacs_keybindings();
        let complete = vec![ReedlineEvent::Menu(MENU.to_owned()), ReedlineEvent::MenuNext];
        keybindings.add_binding(
            KeyModifiers::NONE,
            KeyCode::Tab,
            ReedlineEvent::UntilFound(complete),
        );
        keybindings.add_binding(KeyModifiers::SHIFT, KeyCode::BackTab, ReedlineEvent::MenuPrevious);
        let menu = ColumnarMenu::default().with_name(MENU);
        let mut reedline = Reedline::create()
            .with_completer(Box::new(Completions { vocabulary: vocabulary.clone(), source }))
            .with_quick_completions(true)
            .with_partial_completions(true)
            .with_menu(ReedlineMenu::EngineCompleter(Box::new(menu)))
            .with_edit_mode(Box::new(Emacs::new(keybindings)))
            .with_hinter(Box::new(Hints::new(vocabulary.clone())))
            .with_highlighter(Box::new(SyntaxHighlighter { vocabulary }))
            .with_validator(Box::new(CommandValidator))
            .with_ansi_colors(!print::no_color())
            // A line that begins with a space is not saved, which keeps secrets out of the history.
            .with_history_exclusion_prefix(Some(" ".to_owned()));
        let history = files::history_path().map(|path| {
            files::make_private(&path).map_err(|why| why.to_string())?;
            FileBackedHistory::with_file(HISTORY_LINES, path).map_err(|why| why.to_string())
        });
        match history {
            Some(Ok(history)) => reedline = reedline.with_history(Box::new(history)),
            Some(Err(why)) => print::note(&format!("command history is disabled: {why}")),
            None => {
                print::note("command history is disabled: neither XDG_STATE_HOME nor HOME is set")
            }
        }
        Ok(Editor { reedline })
    }

    /// Reads the next line, or returns `None` on Ctrl-D. `status` is what the prompt shows: the current server's
    /// status, or a label that says why there is none.
    pub(crate) fn read_line(
        &mut self,
        status: Result<NodeState, &'static str>,
    ) -> Result<Option<String>, Failure> {
        let prompt = StatusPrompt { status };
        if let Some(line) = self.read_type_ahead(&prompt) {
            return Ok(Some(line));
        }
        loop {
            match self.reedline.read_line(&prompt) {
                Ok(Signal::Success(line)) => return Ok(Some(line)),
                Ok(Signal::CtrlD) => return Ok(None),
                // Ctrl-C: start over with an empty line.
                Ok(_) => {}
                Err(why) => return Err(Failure::Terminal(why.to_string())),
            }
        }
    }
}

impl Editor {
    /// Returns a complete command that was typed ahead, echoing it as if it had been typed at the prompt. An incomplete
    /// command is inserted into the editor instead.
    fn read_type_ahead(&mut self, prompt: &StatusPrompt) -> Option<String> {
        let mut typed = String::new();
        while let Some(line) = type_ahead::next() {
            typed.push_str(&line.text);
            if !line.is_complete {
                break;
            }
            if !script::is_incomplete(&typed) {
                print::note(&format!("{}> {typed}", prompt.render_prompt_left()));
                if !typed.starts_with(' ') && !typed.is_empty() {
                    // A failure only means that the line cannot be recalled.
                    let _ =
                        self.reedline.history_mut().save(HistoryItem::from_command_line(&typed));
                }
                return Some(typed);
            }
            typed.push('\n');
        }
        if !typed.is_empty() {
            self.reedline.run_edit_commands(&[EditCommand::InsertString(typed)]);
        }
        None
    }
}

/// Prompts the user for a reply. Ctrl-C and Ctrl-D yield an empty reply.
pub(crate) fn prompt_line(question: &str) -> Result<String, Failure> {
    if let Some(Line { text, is_complete: true }) = type_ahead::next() {
        print::note(&format!("{question}{text}"));
        return Ok(text.trim().to_owned());
    }
    let signal = Reedline::create().read_line(&QuestionPrompt(question));
    match signal.map_err(|why| Failure::Terminal(why.to_string()))? {
        Signal::Success(reply) => Ok(reply.trim().to_owned()),
        _ => Ok(String::new()),
    }
}

/// The prompt: `node1 leader> `, `node2 follower of node1> `, or the reason why there is no status.
struct StatusPrompt {
    status: Result<NodeState, &'static str>,
}

impl StatusPrompt {
    /// Returns the leader's name, if the responding node knows it.
    fn leader(status: &Status) -> Option<&str> {
        let candidates = [status.leader_id.as_deref().unwrap_or_default(), &status.leader];
        candidates.into_iter().find(|leader| !leader.is_empty())
    }
}

impl Prompt for StatusPrompt {
    fn render_prompt_left(&self) -> Cow<'_, str> {
        let NodeState { status, is_ready } = match &self.status {
            Ok(state) => state,
            Err(label) => return Cow::Borrowed(label),
        };
        let (node, role) = (&status.node_id, &status.role);
        Cow::Owned(match StatusPrompt::leader(status) {
            Some(_) if !is_ready => format!("{node} {role}, not ready"),
            _ if status.is_leader || role == REPLICA_ROLE => format!("{node} {role}"),
            Some(leader) => format!("{node} {role} of {leader}"),
            None => format!("{node} {role}, no leader"),
        })
    }

    fn render_prompt_right(&self) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn render_prompt_indicator(&self, _mode: PromptEditMode) -> Cow<'_, str> {
        Cow::Borrowed("> ")
    }

    fn render_prompt_multiline_indicator(&self) -> Cow<'_, str> {
        Cow::Borrowed("… ")
    }

    fn render_prompt_history_search_indicator(&self, search: PromptHistorySearch) -> Cow<'_, str> {
        let failing = match search.status {
            PromptHistorySearchStatus::Passing => "",
            PromptHistorySearchStatus::Failing => "no match in ",
        };
        Cow::Owned(format!("({failing}history: {}) ", search.term))
    }

    fn get_prompt_color(&self) -> Color {
        match &self.status {
            Ok(NodeState { is_ready: false, .. }) => Color::Yellow,
            Ok(NodeState { status, .. }) if status.is_leader || status.role == REPLICA_ROLE => {
                Color::Green
            }
            Ok(NodeState { status, .. }) if StatusPrompt::leader(status).is_some() => Color::Cyan,
            Ok(_) => Color::Yellow,
            Err(_) => Color::Red,
        }
    }
}

/// A prompt that shows a question.
struct QuestionPrompt<'a>(&'a str);

impl Prompt for QuestionPrompt<'_> {
    fn render_prompt_left(&self) -> Cow<'_, str> {
        Cow::Borrowed(self.0)
    }

    fn render_prompt_right(&self) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn render_prompt_indicator(&self, _mode: PromptEditMode) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn render_prompt_multiline_indicator(&self) -> Cow<'_, str> {
        Cow::Borrowed("")
    }

    fn render_prompt_history_search_indicator(&self, _: PromptHistorySearch) -> Cow<'_, str> {
        Cow::Borrowed("")
    }
}

const TXN_HINT: &str =
    "if KEY value = VALUE, then put …, else get …; commit runs it, Ctrl-C cancels";

/// Hints after the cursor: the rest of a matching history line, or else the remaining arguments.
struct Hints {
    history_hinter: DefaultHinter,
    vocabulary: Vocabulary,
}

impl Hints {
    fn new(vocabulary: Vocabulary) -> Hints {
        let history_hinter = DefaultHinter::default().with_style(Color::DarkGray.normal());
        Hints { history_hinter, vocabulary }
    }

    /// Returns the command's remaining arguments, once a space ends the last word.
    fn usage(&self, line: &str) -> Option<String> {
        let words = spans(line);
        let is_between_words =
            line.ends_with(' ') && words.last().is_some_and(|span| span.end < line.len());
        let spec = self.vocabulary.find(&line[words.first()?.clone()])?;
        if spec.name == "txn" {
            // In a transaction, Enter starts a new line instead of running the command. Show how to finish the
            // transaction on that empty line.
            let is_new_line = line.rsplit('\n').next().is_some_and(|last| last.trim().is_empty());
            return is_new_line.then(|| TXN_HINT.to_owned());
        }
        let has_options = words.iter().any(|span| line[span.clone()].starts_with('-'));
        if !is_between_words || has_options {
            return None;
        }
        let usage = spec.usage.split(" | ").next()?;
        let remaining: Vec<&str> = usage.split_whitespace().skip(words.len()).collect();
        Some(remaining.join(" ")).filter(|remaining| !remaining.is_empty())
    }
}

impl Hinter for Hints {
    fn handle(
        &mut self,
        line: &str,
        pos: usize,
        history: &dyn History,
        use_ansi_coloring: bool,
        cwd: &str,
    ) -> String {
        let history_hint = self.history_hinter.handle(line, pos, history, use_ansi_coloring, cwd);
        // A usage hint cannot be accepted as input. Without colours it would look like typed text, so it is omitted.
        if !history_hint.is_empty() || !use_ansi_coloring || pos < line.len() {
            return history_hint;
        }
        let usage = self.usage(line).unwrap_or_default();
        Color::DarkGray.italic().paint(usage).to_string()
    }

    /// Returns the text that the right arrow accepts: history hints only, never usage hints.
    fn complete_hint(&self) -> String {
        self.history_hinter.complete_hint()
    }

    fn next_hint_token(&self) -> String {
        self.history_hinter.next_hint_token()
    }
}

/// Decides whether the input is a complete command.
struct CommandValidator;

impl Validator for CommandValidator {
    fn validate(&self, line: &str) -> ValidationResult {
        match script::is_incomplete(line) {
            true => ValidationResult::Incomplete,
            false => ValidationResult::Complete,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_quote_continues_on_next_line() {
        let open = |line| matches!(CommandValidator.validate(line), ValidationResult::Incomplete);
        assert!(open("put k \"a"));
        assert!(!open("put k \"a\""));
        assert!(!open("put k \\q"));
        assert!(open("txn if a exists") && !open("txn if a exists\nthen get a\ncommit"));
    }

    #[test]
    fn prompt_shows_node_and_leader() {
        let status = |role: &str, leader: &str| NodeState {
            status: Status {
                node_id: "node2".to_owned(),
                role: role.to_owned(),
                is_leader: role == "leader",
                leader_id: Some(leader.to_owned()),
                ..Status::default()
            },
            is_ready: !leader.is_empty(),
        };
        let prompt = |status| StatusPrompt { status }.render_prompt_left().into_owned();
        assert_eq!(prompt(Ok(status("leader", "node2"))), "node2 leader");
        assert_eq!(prompt(Ok(status("follower", "node1"))), "node2 follower of node1");
        assert_eq!(prompt(Ok(status("candidate", ""))), "node2 candidate, no leader");
        let orphan = NodeState { is_ready: false, ..status("follower", "node1") };
        assert_eq!(prompt(Ok(orphan)), "node2 follower, not ready");
        assert_eq!(prompt(Err("no server")), "no server");
    }

    #[test]
    fn remaining_arguments_are_hinted() {
        let hint = |line: &str| Hints::new(Vocabulary::default()).usage(line).unwrap_or_default();
        assert_eq!(hint("put "), "KEY VALUE");
        assert_eq!(hint("put k "), "VALUE");
        assert_eq!(hint("scan "), "[PREFIX]");
        assert_eq!(hint("txn\n"), TXN_HINT);
        assert_eq!(hint("txn\nif a exists\n"), TXN_HINT);
        for line in
            ["txn", "txn\nif a ", "put", "put k", "put k v ", "get --stale ", "nothing ", ""]
        {
            assert_eq!(hint(line), "", "{line}");
        }
    }
}
