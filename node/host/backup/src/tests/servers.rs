use std::sync::Mutex;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use rustic_core::Id;
use tokio::net::TcpListener;

use super::lab::Lab;
use super::*;
use crate::store::{Kind, Store};

type Seen = Arc<Mutex<Vec<HeaderMap>>>;

/// Opens a store on a server that gives these answers in turn, and records the headers that it gets.
fn store(lab: &Lab, scheme: &str, answers: &'static [(u16, &str)]) -> (Box<dyn Store>, Seen) {
    let listener = lab
        .runtime
        .block_on(TcpListener::bind("127.0.0.1:0"))
        .unwrap();
    let address = format!("{scheme}:http://{}/bucket", listener.local_addr().unwrap());
    let seen = Seen::default();
    let noted = Arc::clone(&seen);
    let service = service_fn(move |request: Request<Incoming>| {
        let mut noted = noted.lock().unwrap();
        let (status, body) = answers[noted.len()];
        noted.push(request.headers().clone());
        async move {
            request.collect().await.unwrap();
            Response::builder()
                .status(status)
                .body(Full::<Bytes>::from(body))
        }
    });
    lab.runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
            );
        }
    });
    let [user, password, session_token] = ["id", "key", "token"].map(str::to_owned);
    let access = Access {
        user,
        password,
        session_token,
        ..access()
    };
    (
        store::open(&address.parse().unwrap(), &access, &lab.network).unwrap(),
        seen,
    )
}

#[test]
fn uploads_to_s3_have_a_checksum_a_token_and_the_region_of_the_bucket() {
    let lab = Lab::new();
    let (store, seen) = store(
        &lab,
        "s3",
        &[
            (301, "<Error><Region>eu-north-1</Region></Error>"),
            (200, ""),
            (200, ""),
        ],
    );
    for _ in 0..2 {
        store
            .write(Kind::Pack, &Id::random(), vec!["a".into(), "bc".into()])
            .unwrap();
    }
    let last = &seen.lock().unwrap()[2];
    assert_eq!(last["content-md5"], "kAFQmDzST7DWlj99KOF/cg==");
    assert_eq!(last["x-amz-security-token"], "token");
    let signed = last["authorization"].to_str().unwrap();
    let names = "=content-md5;host;x-amz-content-sha256;x-amz-date;x-amz-security-token,";
    assert!(
        signed.contains("/eu-north-1/") && signed.contains(names),
        "{signed}"
    );
}

#[test]
fn a_rest_server_may_list_nothing_as_null() {
    let lab = Lab::new();
    let (store, _) = store(&lab, "rest", &[(200, "null")]);
    assert_eq!(store.list(Kind::Lock).unwrap(), []);
}

const NO_KEY: (u16, &str) = (404, "<Error><Code>NoSuchKey</Code></Error>");

#[test]
fn a_bucket_in_the_host_name_is_listed_at_the_top() {
    const LISTED: (u16, &str) = (
        200,
        "<ListBucketResult><Contents><Key>bucket/config</Key><Size>9</Size></Contents></ListBucketResult>",
    );
    let lab = Lab::new();
    let (store, _) = store(&lab, "s3", &[NO_KEY, LISTED, LISTED]);
    for _ in 0..2 {
        assert_eq!(store.list(Kind::Config).unwrap(), [(Id::default(), 9)]);
    }
}

#[test]
fn only_a_missing_bucket_means_that_there_is_no_repository() {
    let lab = Lab::new();
    let list = |answers| store(&lab, "s3", answers).0.list(Kind::Config);
    assert_eq!(
        list(&[(404, "<Error><Code>NoSuchBucket</Code></Error>")]).unwrap(),
        []
    );
    assert!(list(&[NO_KEY, (200, "<ListAllMyBucketsResult/>")]).is_err());
    assert!(list(&[(404, ""), (404, "")]).is_err());
    assert!(list(&[(200, "<html>"), (200, "<html>")]).is_err());
}

#[test]
fn the_config_is_written_only_if_it_is_absent() {
    let lab = Lab::new();
    let (store, seen) = store(&lab, "s3", &[(412, ""), (501, ""), (200, "")]);
    let write = || store.write(Kind::Config, &Id::default(), vec!["new".into()]);
    assert!(write().is_err());
    write().unwrap();
    assert!(
        seen.lock()
            .unwrap()
            .iter()
            .map(|headers| headers.contains_key("if-none-match"))
            .eq([true, true, false])
    );
}

#[test]
fn a_timeout_of_s3_may_pass_although_its_status_is_400() {
    let lab = Lab::new();
    let kind = |answers| {
        let written =
            store(&lab, "s3", answers)
                .0
                .write(Kind::Pack, &Id::random(), vec!["a".into()]);
        written.unwrap_err().kind()
    };
    let transient = kind(&[(503, "")]);
    assert_eq!(
        kind(&[(400, "<Error><Code>RequestTimeout</Code></Error>")]),
        transient
    );
    assert_ne!(
        kind(&[(400, "<Error><Code>InvalidArgument</Code></Error>")]),
        transient
    );
}

#[test]
fn a_list_that_is_cut_without_a_next_page_is_an_error() {
    const CUT: (u16, &str) = (
        200,
        "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
    );
    let lab = Lab::new();
    let error = store(&lab, "s3", &[CUT]).0.list(Kind::Pack).unwrap_err();
    assert!(error.to_string().contains("cuts its list"), "{error}");
}

#[test]
fn a_bucket_is_created_in_its_region() {
    const NO_BUCKET: (u16, &str) = (404, "<Error><Code>NoSuchBucket</Code></Error>");
    const ELSEWHERE: (u16, &str) = (400, "<Error><Region>eu-north-1</Region></Error>");
    let lab = Lab::new();
    let checksum = |answers| {
        let (store, seen) = store(&lab, "s3", answers);
        store.create().unwrap();
        seen.lock()
            .unwrap()
            .last()
            .unwrap()
            .get("content-md5")
            .cloned()
    };
    assert_eq!(checksum(&[NO_BUCKET, (200, "")]), None);
    // That of the CreateBucketConfiguration with this region.
    assert_eq!(
        checksum(&[ELSEWHERE, NO_BUCKET, (200, "")]).unwrap(),
        "ELC5MY6yoOfvAzpPGPEnCA=="
    );
}
