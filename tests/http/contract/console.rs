//! The files of the web console. Its behaviour is tested in a browser, in `console/tests`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use conuredb::http::HttpOptions;
use reqwest::Url;

use crate::http::contract::server::Server;

const MAX_TOTAL_BYTES: usize = 250_000;

#[actix_web::test]
async fn every_file_is_served_without_a_login_and_within_the_budget() {
    let server = Server::unchecked();
    server.fake.access.send_replace(crate::http::contract::authorization::users(&[]));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("console/src");
    let (mut paths, mut total_bytes) = (vec![root.clone()], 0);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let name = path.strip_prefix(&root).unwrap().display();
        let reply = server.get(&format!("/ui/{name}")).await;
        assert_eq!(reply.status, 200, "add {name} to src/http/console.rs");
        assert_eq!(reply.text(), fs::read_to_string(&path).unwrap());
        total_bytes += reply.text().len();
    }
    assert!((1..MAX_TOTAL_BYTES).contains(&total_bytes), "the console has {total_bytes} bytes");
}

#[actix_web::test]
async fn every_page_of_the_manual_is_served_and_its_links_lead_somewhere() {
    let server = Server::unchecked();
    server.fake.access.send_replace(crate::http::contract::authorization::users(&[]));
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let mut pages = BTreeMap::new();
    for folder in ["", "design/", "guides/"] {
        for entry in fs::read_dir(docs.join(folder)).unwrap() {
            let name = format!("{folder}{}", entry.unwrap().file_name().display());
            if name.ends_with(".md") {
                let path = format!("/ui/manual/{name}");
                let reply = server.get(&path).await;
                assert_eq!(reply.status, 200, "add {name} to src/http/manual.rs");
                pages.insert(path, reply.text().to_owned());
            }
        }
    }
    assert_eq!(server.get("/ui/manual/").await.text(), pages["/ui/manual/SUMMARY.md"]);
    let mut links = 0;
    for (path, html) in &pages {
        let base = Url::parse(&format!("http://node{path}")).unwrap();
        let (_, content) = html.split_once("<main>").unwrap();
        for rest in content.split(" href=\"").skip(1) {
            let link = base.join(rest.split_once('"').unwrap().0).unwrap();
            if link.host() == base.host() {
                let target = pages.get(link.path()).unwrap_or_else(|| panic!("{path}: {link}"));
                let has = |anchor| target.contains(&format!(" id=\"{anchor}\""));
                assert!(link.fragment().is_none_or(has), "{path}: {link}");
                links += 1;
            }
        }
    }
    assert!(links > 500, "only {links} links were kept");
}

#[actix_web::test]
async fn only_the_console_may_run_scripts_also_after_revalidation() {
    let server = Server::unchecked();
    let page = server.get("/ui/").await;
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    let condition = format!("If-None-Match: {}", page.header("etag").unwrap());
    let cached = server.request("GET", "/ui/", &[&condition], None).await;
    assert_eq!((cached.status, cached.header("content-security-policy")), (304, Some(policy)));
    for target in ["/ui/../package.json", "/ui/api", "/ui/manual/../../README.md", "/kv/ui/"] {
        let other = server.get(target).await;
        assert_eq!(other.status, 404);
        assert_eq!(other.header("content-security-policy"), Some("sandbox; default-src 'none'"));
    }
}

#[actix_web::test]
async fn only_browsers_are_redirected() {
    let server = Server::unchecked();
    let reply = server.request("GET", "/", &["Accept: text/html,*/*;q=0.8"], None).await;
    assert_eq!((reply.status, reply.header("location")), (302, Some("ui/")));
    assert_eq!(server.get("/").await.status, 404);
    assert_eq!(server.put("/ui/", b"x").await.status, 405);
}

#[actix_web::test]
async fn setting_turns_the_console_off() {
    let server = Server::with_options(HttpOptions { console: false, ..HttpOptions::default() });
    for target in ["/", "/ui", "/ui/", "/ui/main.js", "/ui/manual/"] {
        assert_eq!(server.request("GET", target, &["Accept: text/html"], None).await.status, 404);
    }
}

#[actix_web::test]
async fn files_load_behind_a_proxy_that_rewrites_the_host_and_writes_name_the_remedy() {
    let (server, origin) = (Server::unchecked(), ["Origin: http://ops.test"]);
    assert_eq!(server.request("GET", "/ui/main.js", &origin, None).await.status, 200);
    let problem = server
        .request("POST", "/kv/k?add=1", &origin, None)
        .await
        .assert_problem(403, "cross_origin");
    assert!(problem["detail"].to_string().contains("Host header"), "{problem}");
}
