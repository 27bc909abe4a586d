//! Tests with valid and malformed archives.

use std::io::Write as _;

use dunlin_api::{ErrorCode, ProjectQuery};
use dunlin_compose::Project;
use tar::{Builder, EntryType, Header};

use super::sent::Sent;
use super::*;

const FILE: &str = "
services:
  web:
    image: nginx
    env_file: web.env
    configs: [site]
    volumes: ['./nginx.conf:/etc/nginx.conf:ro']
configs: {site: {file: config/site}}
";

type Entry<'e> = (EntryType, &'e str, &'e str);

fn file<'e>(name: &'e str, text: &'e str) -> Entry<'e> {
    (EntryType::Regular, name, text)
}

fn shop() -> Vec<Entry<'static>> {
    vec![
        file("./compose.yaml", FILE),
        file("web.env", "A=1"),
        file("config/site", "s"),
        file("nginx.conf", "n"),
    ]
}

/// Writes the names directly into the headers, because the `tar` crate refuses some of them.
fn archive(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, name, text) in entries {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o644);
        header.set_size(text.len() as u64);
        if *kind == EntryType::Symlink {
            header.set_link_name("/etc/passwd").unwrap();
        }
        header.set_cksum();
        builder.append(&header, text.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn query(project_name: Option<&str>, directory: Option<&str>) -> ProjectQuery {
    ProjectQuery {
        project_name: project_name.map(str::to_owned),
        directory: directory.map(str::to_owned),
        ..ProjectQuery::default()
    }
}

fn read(archive: &[u8], query: &ProjectQuery) -> Result<Project, (ErrorCode, String)> {
    let read = Sent::unpack(archive, query, true).and_then(|sent| sent.read(None));
    read.map_err(|Failure(body)| {
        let hint = body.hint.unwrap_or_default();
        (body.code, format!("{}; {hint}", body.message))
    })
}

#[test]
fn an_archive_has_all_that_its_file_names() {
    let project = read(&archive(&shop()), &query(Some("shop"), None)).unwrap();
    let web = &project.services[0];
    assert_eq!((&*web.spec.environment["A"], project.items.len()), ("1", 1));
    assert_eq!(web.key.to_string(), "shop/web");
    // The project is named after the archive's top-level folder, or after the directory in the request.
    let inner: Vec<(EntryType, String, &str)> = shop()
        .into_iter()
        .map(|(kind, name, text)| {
            (
                kind,
                format!("blog/{}", name.trim_start_matches("./")),
                text,
            )
        })
        .collect();
    let mut inner: Vec<Entry<'_>> = inner.iter().map(|(k, n, t)| (*k, &**n, *t)).collect();
    inner.insert(0, (EntryType::Directory, "blog/", ""));
    assert_eq!(
        read(&archive(&inner), &query(None, None)).unwrap().name,
        "blog"
    );
    let placed = read(&archive(&shop()), &query(None, Some("/srv/mail"))).unwrap();
    let source = &placed.services[0].spec.volumes[0].source;
    assert_eq!((&*placed.name, &**source), ("mail", "/srv/mail/nginx.conf"));
    let (code, text) = read(&archive(&shop()), &query(None, None)).unwrap_err();
    assert_eq!(code, ErrorCode::BadRequest);
    assert!(
        text.contains("no name") && text.contains("project_name="),
        "{text}"
    );
}

#[test]
fn small_files_of_bind_mounts_are_in_the_archive() {
    let sent = Sent::unpack(&archive(&shop()), &query(Some("shop"), None), true).unwrap();
    let facts = sent.facts(&sent.read(None).unwrap());
    let found: Vec<_> = facts.paths.values().collect();
    let dunlin_deploy::OnDisk::File(file) = found[0] else {
        panic!("{found:?}");
    };
    assert_eq!(
        (&file.bytes[..], file.mode, found.len()),
        (&b"n"[..], 0o644, 1)
    );
    assert!(!facts.is_node, "the folder's location was not given");
}

#[test]
fn nothing_but_the_archive_is_read() {
    let own = "services: {web: {image: a, env_file: [/etc/hostname, ../../../../etc/hostname]}}\n\
               secrets: {s: {file: /etc/hostname}}\n";
    let link = (EntryType::Symlink, "link", "");
    let linked = "services: {web: {image: a, env_file: link}}";
    let table = [
        (
            vec![file("compose.yaml", own)],
            3,
            "the archive has no such file",
        ),
        (
            vec![file("compose.yaml", linked), link],
            1,
            "not a regular file",
        ),
    ];
    for (entries, faults, expected) in table {
        let sent = Sent::unpack(&archive(&entries), &query(Some("a"), Some("/")), true).unwrap();
        let Failure(body) = sent.read(None).unwrap_err();
        assert_eq!(body.faults.len(), faults, "{body:?}");
        for fault in &body.faults {
            assert!(fault.message.contains(expected), "{fault:?}");
        }
    }
}

#[test]
fn faults_come_with_their_places() {
    let text = "services:\n  web:\n    imag: nginx\n";
    let sent = Sent::unpack(
        &archive(&[file("compose.yaml", text)]),
        &query(Some("a"), None),
        true,
    );
    let Failure(body) = sent.unwrap().read(None).unwrap_err();
    let mut faults = body.faults.iter();
    let fault = faults.find(|fault| fault.line == 3).unwrap();
    assert_eq!(
        (&*fault.file, fault.line, fault.column),
        ("compose.yaml", 3, 5)
    );
    assert_eq!(fault.excerpt.as_deref(), Some("    imag: nginx"));
    // The message has the same format as on the command line.
    assert!(
        body.message.contains("--> compose.yaml:3:5"),
        "{}",
        body.message
    );
    assert!(body.message.contains("^^^^"), "{}", body.message);
}

#[test]
fn bad_archives_are_refused_with_a_reason() {
    let whole = archive(&shop());
    let many: Vec<Entry<'_>> = (0..=10_000)
        .map(|_| (EntryType::Directory, "a", ""))
        .collect();
    let large = " ".repeat(dunlin_compose::MAX_FILE_BYTES + 1);
    let mut zipped = b"\x1f\x8b".to_vec();
    zipped.write_all(&whole).unwrap();
    let table = [
        (
            whole[..whole.len() - 1024].to_vec(),
            ErrorCode::BadRequest,
            "is cut",
        ),
        (whole[..700].to_vec(), ErrorCode::BadRequest, "is cut"),
        (zipped, ErrorCode::BadRequest, "gzip"),
        (
            FILE.repeat(9).into_bytes(),
            ErrorCode::BadRequest,
            "tar c compose.yaml",
        ),
        (Vec::new(), ErrorCode::BadRequest, "no archive has come"),
        (
            archive(&[file("../a", "")]),
            ErrorCode::BadRequest,
            "leads out",
        ),
        (
            archive(&[file("/etc/a", "")]),
            ErrorCode::BadRequest,
            "leads out",
        ),
        (
            archive(&[file("a/../../b", "")]),
            ErrorCode::BadRequest,
            "leads out",
        ),
        (
            archive(&many),
            ErrorCode::TooLarge,
            "more than 10000 entries",
        ),
        (
            archive(&[file("other", "")]),
            ErrorCode::BadRequest,
            "no Compose file",
        ),
        (
            archive(&[file("compose.yaml", &large)]),
            ErrorCode::BadRequest,
            "more than 1024 KiB",
        ),
    ];
    for (number, (bytes, code, expected)) in table.into_iter().enumerate() {
        let refused = read(&bytes, &query(Some("a"), None)).unwrap_err();
        assert_eq!(refused.0, code, "{number}: {}", refused.1);
        assert!(refused.1.contains(expected), "{number}: {}", refused.1);
    }
}
