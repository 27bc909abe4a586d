//! The environment and logs of containers.

use dunlin_runtime::{LogLine, LogQuery, LogStream};
use dunlin_state::model::PortSpec;
use dunlin_workloads::RuntimeCommand;

use super::{CleanUp, container, containers_of, lab, support};

#[tokio::test]
async fn a_container_knows_its_identity_and_its_log_can_be_read() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let mut spec = container("env; hostname; echo oops >&2; exit 3");
    spec.ports = vec![PortSpec {
        target: 80,
        ..PortSpec::default()
    }];
    spec.hostname = Some("dunlin-host".into());
    spec.environment
        .insert("DUNLIN_EPOCH".into(), "forged".into());
    let id = lab.start(0, spec).await.id;
    lab.expect_exit(&id, 3).await;
    let chunk = lab
        .handle
        .logs(&LogQuery::new(id.slot.clone()))
        .await
        .unwrap();
    assert!(chunk.eof);
    let out = support::text(&chunk, LogStream::Out);
    for line in [
        "DUNLIN_SERVICE=web",
        "DUNLIN_EPOCH=7",
        "DUNLIN_PORT_80=80",
        "dunlin-host",
    ] {
        assert!(out.lines().any(|l| l == line), "no {line} in\n{out}");
    }
    // Many images set `PORT` themselves.
    assert!(!out.lines().any(|l| l.starts_with("PORT=")), "{out}");
    assert_eq!(support::text(&chunk, LogStream::Err), "oops\n");

    lab.send(RuntimeCommand::Remove { id }).await;
    let node = lab.config.node;
    lab.wait_until(|_| containers_of(node).is_empty()).await;
}

/// Joins the text of lines that an engine may have split.
fn whole(lines: &[LogLine]) -> String {
    let mut text = String::new();
    for line in lines {
        text.push_str(std::str::from_utf8(&line.text).unwrap());
        text.push_str(if line.partial { "" } else { "\n" });
    }
    text
}

#[tokio::test]
async fn a_log_is_read_on_from_where_it_was_left() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let script = "i=0; while [ $i -lt 5000 ]; do echo line $i of a log that takes some pieces; \
                  i=$((i+1)); done; echo end; sleep 1000";
    let id = lab.start(0, container(script)).await.id;
    lab.wait_for_line(&id, "end").await;
    let mut query = LogQuery::new(id.slot.clone());
    let (mut lines, mut pieces) = (Vec::new(), 0);
    loop {
        let chunk = lab.handle.logs(&query).await.unwrap();
        assert!(!chunk.eof);
        if chunk.lines.is_empty() {
            break;
        }
        pieces += 1;
        query.cursor = Some(chunk.next);
        lines.extend(chunk.lines);
    }
    let text = whole(&lines);
    assert_eq!(text.lines().count(), 5001);
    assert!(pieces > 1, "{pieces}");
    let last = text.lines().nth(4999).unwrap();
    assert_eq!(last, "line 4999 of a log that takes some pieces");
    query.cursor = None;
    query.tail = Some(2);
    let tail = lab.handle.logs(&query).await.unwrap();
    assert_eq!(support::text(&tail, LogStream::Out).lines().count(), 2);
    lab.stop_all().await;
}

#[tokio::test]
async fn a_log_goes_on_over_a_restart() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let spec = container("echo life $(cat /tmp/life); echo 2 > /tmp/life; exit 3");
    for attempt in 0..2 {
        let id = lab.start_attempt(0, attempt, spec.clone()).await.id;
        lab.expect_exit(&id, 3).await;
        // Restarts are half a second apart at least.
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    let last = support::attempt(0, 1);
    let mut query = LogQuery::new(last.slot.clone());
    let all = lab.handle.logs(&query).await.unwrap();
    let lives = |chunk| support::text(chunk, LogStream::Out);
    assert_eq!(lives(&all), "life\nlife 2\n");
    query.attempt = Some((last.epoch, last.attempt));
    let own = lab.handle.logs(&query).await.unwrap();
    assert_eq!(lives(&own), "life 2\n");
    // A reader that has finished the first attempt continues with the second.
    query.attempt = Some((last.epoch, 0));
    query.cursor = Some(own.next);
    let rest = lab.handle.logs(&query).await.unwrap();
    assert_eq!((rest.id, rest.lines.len()), (last, 0));
}
