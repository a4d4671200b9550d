//! The manual: the pages of `docs`, embedded in the binary and served as HTML at `/ui/manual/`.
//!
//! The console links to it. A copy on the node matches the node's release, and is there in a network without a way out.
//! The pages keep their file names, so that the links between them need no translation.

use std::path::Path;

use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd, html};

macro_rules! embed {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("../../docs/", $name)))),*] };
}

/// The name and the Markdown of each page. A contract test compares this list with the directory.
pub(super) static PAGES: &[(&str, &str)] = embed![
    "API.md",
    "ARCHITECTURE.md",
    "BACKUP.md",
    "BENCHMARKS.md",
    "CLIENTS.md",
    "COMING-FROM.md",
    "COMPATIBILITY.md",
    "CONCEPTS.md",
    "CONFIGURATION.md",
    "CONSOLE.md",
    "DESIGN.md",
    "DEVELOPING.md",
    "ETCD.md",
    "FAQ.md",
    "FORMAT.md",
    "GLOSSARY.md",
    "HEALTH.md",
    "KVS.md",
    "LIBRARY-REFERENCE.md",
    "METASTORE.md",
    "METRICS.md",
    "OPERATIONS.md",
    "PLATFORMS.md",
    "PRODUCTION.md",
    "RECIPES.md",
    "SECURITY.md",
    "SHELL.md",
    "SIZING.md",
    "SUMMARY.md",
    "TESTING.md",
    "TROUBLESHOOTING.md",
    "TUTORIAL.md",
    "design/backup.md",
    "design/catch-up.md",
    "design/clients.md",
    "design/consensus.md",
    "design/eventual.md",
    "design/health.md",
    "design/memory.md",
    "design/network.md",
    "design/operations.md",
    "design/protocols.md",
    "design/reads.md",
    "design/recovery.md",
    "design/security.md",
    "design/sharing.md",
    "design/simulation.md",
    "design/storage.md",
    "design/time.md",
    "guides/bucket.md",
    "guides/disk-snapshots.md",
    "guides/kvs-three-machines.md",
    "guides/lost-quorum.md",
    "guides/migrating-from-etcd.md",
    "guides/rehearsing.md",
    "guides/replacing-a-node.md",
    "guides/securing.md",
    "guides/sharing.md",
    "guides/slow-cluster.md",
    "guides/three-machines.md",
    "guides/upgrading.md",
];

const CONTENTS: &str = "SUMMARY.md";

/// Returns a page as an HTML document, or the table of contents for an empty name.
pub(super) fn render(name: &str) -> Option<String> {
    let name = if name.is_empty() { CONTENTS } else { name };
    let markdown = find(name)?;
    let mut events = Vec::from_iter(Parser::new_ext(
        markdown,
        Options::ENABLE_TABLES | Options::ENABLE_TASKLISTS,
    ));
    add_anchors(&mut events);
    let mut title = String::new();
    html::push_html(&mut title, [Event::Text(heading_text(&events).into())].into_iter());
    let mut body = String::new();
    html::push_html(&mut body, without_dead_links(name, events));
    let root = "../".repeat(name.matches('/').count());
    Some(format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title} · ConureDB</title>
<link rel="icon" href="{root}../icon.svg">
<link rel="stylesheet" href="{root}../manual.css">
</head>
<body>
<nav><a href="{root}../">Console</a> <a href="{root}{CONTENTS}">Contents</a></nav>
<main>
{body}</main>
</body>
</html>
"#
    ))
}

fn find(name: &str) -> Option<&'static str> {
    PAGES.iter().find(|(page, _)| *page == name).map(|(_, markdown)| *markdown)
}

/// Gives each heading the anchor that GitHub and mdBook derive from its text.
fn add_anchors(events: &mut [Event<'_>]) {
    for at in 0..events.len() {
        if let [Event::Start(Tag::Heading { id, .. }), content @ ..] = &mut events[at..] {
            let mut anchor = heading_text(content).to_lowercase().replace(' ', "-");
            anchor.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
            *id = Some(CowStr::from(anchor));
        }
    }
}

/// Returns the text up to the first end of a heading.
fn heading_text(events: &[Event<'_>]) -> String {
    let heading =
        events.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
    String::from_iter(heading.filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(&**text),
        _ => None,
    }))
}

/// Leaves only the text of images, and of links to files of the repository that are not embedded.
fn without_dead_links<'a>(page: &str, events: Vec<Event<'a>>) -> impl Iterator<Item = Event<'a>> {
    let mut is_link_kept = true;
    events.into_iter().filter(move |event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => {
            is_link_kept = is_reachable(page, dest_url);
            is_link_kept
        }
        Event::End(TagEnd::Link) => is_link_kept,
        Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => false,
        _ => true,
    })
}

fn is_reachable(page: &str, link: &str) -> bool {
    let file = link.split_once('#').map_or(link, |(file, _)| file);
    if file.is_empty() || file.contains("://") {
        return true;
    }
    // Pages are at most one directory deep.
    let directory = Path::new(page).parent().unwrap_or(Path::new(""));
    match file.strip_prefix("../") {
        Some(from_root) => directory != Path::new("") && find(from_root).is_some(),
        None => directory.join(file).to_str().and_then(find).is_some(),
    }
}
