//! `healthcheck`, `x-dunlin.readiness` and `x-dunlin.liveness`.

use dunlin_state::model::{HealthCheck, HealthTest, HealthTimes, HttpScheme, HttpTest};

use super::deploy::labels;
use super::read::View;
use super::report::Report;
use super::support::{HEALTHCHECK, HTTP_CHECK, Section};
use crate::units::duration_ms;

/// A higher number of retries is rejected as a mistake.
const MAX_RETRIES: u32 = 1_000;

/// Reads `healthcheck`. Without a test, it overrides the timing of the image's own check.
pub(super) fn health(
    report: &mut Report,
    view: &View<'_>,
) -> (Option<HealthCheck>, Option<HealthTimes>) {
    let Some(read) = read(report, view, &HEALTHCHECK) else {
        return (None, None);
    };
    if read.tested || read.disabled {
        return (Some(read.check), None);
    }
    let times = times(view, &read.check);
    (None, Some(times).filter(|t| *t != HealthTimes::default()))
}

/// Extracts from a complete check only the values that the file sets explicitly.
fn times(view: &View<'_>, check: &HealthCheck) -> HealthTimes {
    let pairs = view.pairs();
    let named = |name: &str| pairs.iter().any(|(key, _)| *key == name);
    HealthTimes {
        interval_ms: named("interval").then_some(check.interval_ms),
        timeout_ms: named("timeout").then_some(check.timeout_ms),
        retries: named("retries").then_some(check.retries),
        start_period_ms: named("start_period").then_some(check.start_period_ms),
        start_interval_ms: named("start_interval").then_some(check.start_interval_ms),
    }
}

/// Reads `x-dunlin.readiness` or `x-dunlin.liveness`.
pub(super) fn own_health(
    report: &mut Report,
    view: &View<'_>,
    section: &Section,
) -> Option<HealthCheck> {
    let read = read(report, view, section)?;
    if !read.tested && !read.disabled {
        let text = "it says neither test, http, tcp nor disable, so there is nothing to check";
        report.fault(view, text);
        return None;
    }
    Some(read.check)
}

struct Read {
    check: HealthCheck,
    tested: bool,
    disabled: bool,
}

fn read(report: &mut Report, view: &View<'_>, section: &Section) -> Option<Read> {
    let mut check = HealthCheck {
        interval_ms: HealthCheck::DEFAULT_INTERVAL_MS,
        timeout_ms: HealthCheck::DEFAULT_TIMEOUT_MS,
        retries: HealthCheck::DEFAULT_RETRIES,
        successes: 1,
        ..HealthCheck::default()
    };
    let mut tested: Option<View<'_>> = None;
    let mut disabled = false;
    for (key, field) in report.section(view, section) {
        match key {
            "test" | "http" | "tcp" | "grpc" => {
                if let Some(first) = &tested {
                    let text = format!("{} and {} are given; choose one", first.path, field.path);
                    report.fault(&field, text);
                }
                tested = Some(field.clone());
                check.test = match key {
                    "http" => HealthTest::Http(http(report, &field)?),
                    "grpc" => HealthTest::Http(HttpTest {
                        port: Some(port(report, &field)?),
                        scheme: Some(HttpScheme::Grpc),
                        ..HttpTest::default()
                    }),
                    "tcp" => HealthTest::Tcp(Some(port(report, &field)?)),
                    _ => test(report, &field)?,
                };
            }
            "interval" => set(&mut check.interval_ms, positive(report, &field)),
            "timeout" => set(&mut check.timeout_ms, positive(report, &field)),
            "start_interval" => set(&mut check.start_interval_ms, positive(report, &field)),
            "start_period" => {
                let period = report.parsed(&field, duration_ms);
                set(&mut check.start_period_ms, period);
            }
            "retries" => set(&mut check.retries, report.number(&field, 1, MAX_RETRIES)),
            "successes" => set(&mut check.successes, report.number(&field, 1, MAX_RETRIES)),
            "disable" => disabled = report.flag(&field).unwrap_or(false),
            _ => report.unhandled(&field),
        }
    }
    if disabled {
        if let Some(test) = tested.as_ref().filter(|_| check.test != HealthTest::None) {
            report.warn_key(test, "the health check is disabled, so its test is not run");
        }
        check.test = HealthTest::None;
    }
    Some(Read {
        check,
        tested: tested.is_some(),
        disabled,
    })
}

/// A check by gRPC needs a node with level 6 of the container options. The constraint is part of the revision's hash. That
/// of pods would mark the service as a pod that has lost its parts.
pub(super) fn require_grpc(spec: &mut dunlin_state::model::ServiceSpec) {
    let is_grpc = |check: &HealthCheck| match &check.test {
        HealthTest::Http(test) => test.scheme == Some(HttpScheme::Grpc),
        _ => false,
    };
    let has_grpc = [&spec.health, &spec.readiness, &spec.liveness]
        .into_iter()
        .flatten()
        .any(is_grpc);
    if has_grpc {
        spec.require(dunlin_state::model::ContainerOptions::constraint(6));
    }
}

fn port(report: &mut Report, view: &View<'_>) -> Option<u16> {
    report.number(view, 1, u16::MAX)
}

/// Reads an HTTP check: a path, or a mapping with further settings.
fn http(report: &mut Report, view: &View<'_>) -> Option<HttpTest> {
    let mut test = HttpTest::default();
    if !view.is_map() {
        test.path = report.parsed(view, path)?;
        return Some(test);
    }
    for (key, field) in report.section(view, &HTTP_CHECK) {
        match key {
            "path" => set(&mut test.path, report.parsed(&field, path)),
            "port" => test.port = port(report, &field),
            "host" => test.host = report.line(&field).map(str::to_owned),
            "headers" => test.headers = labels(report, &field),
            _ => report.unhandled(&field),
        }
    }
    Some(test)
}

fn path(text: &str) -> Result<String, String> {
    match text.starts_with('/') {
        true => Ok(text.to_owned()),
        false => Err(format!("the path '{text}' must start with '/'")),
    }
}

fn set<T>(slot: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *slot = value;
    }
}

fn positive(report: &mut Report, view: &View<'_>) -> Option<u64> {
    report.parsed(view, |text| match duration_ms(text)? {
        0 => Err(format!("'{text}' must be longer than zero")),
        ms => Ok(ms),
    })
}

fn test(report: &mut Report, view: &View<'_>) -> Option<HealthTest> {
    if !view.is_list() {
        return report.filled(view).map(|line| match line {
            // No command has this name, so the author means the list `["NONE"]`.
            "NONE" => HealthTest::None,
            line => HealthTest::Shell(line.to_owned()),
        });
    }
    let items = report.list(view);
    let words: Option<Vec<&str>> = items.iter().map(|item| report.text(item)).collect();
    let words = words?;
    let rest = |words: &[&str]| words[1..].iter().map(|w| (*w).to_owned()).collect();
    match words.first().copied() {
        Some("NONE") if words.len() == 1 => Some(HealthTest::None),
        Some("CMD") if words.len() > 1 => Some(HealthTest::Exec(rest(&words))),
        Some("CMD-SHELL") if words.len() == 2 => Some(HealthTest::Shell(words[1].to_owned())),
        // The remaining items are arguments of the shell, as in Docker.
        Some("CMD-SHELL") if words.len() > 2 => {
            let mut command = vec!["/bin/sh".to_owned(), "-c".to_owned()];
            command.extend(rest(&words));
            Some(HealthTest::Exec(command))
        }
        Some("NONE" | "CMD" | "CMD-SHELL") => {
            let hint = "write [\"CMD\", \"program\", \"argument\"], [\"CMD-SHELL\", \"command line\"] \
                        or [\"NONE\"]";
            report.fault_hint(view, "the test has the wrong number of words", hint);
            None
        }
        Some(_) | None => {
            let at = items.first().unwrap_or(view);
            let text = "a test that is a list starts with NONE, CMD or CMD-SHELL";
            report.fault_hint(at, text, "put \"CMD\" before the program");
            None
        }
    }
}
