//! Writing Prometheus' text format, version 0.0.4.

use std::fmt::{Display, Write as _};

/// Microseconds per second. Durations are counted in microseconds and exported in seconds.
const MICROS: f64 = 1_000_000.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A builder for the metrics text. Values belong to the most recently started family.
#[derive(Debug, Default)]
pub(super) struct Text {
    out: String,
    family: &'static str,
}

impl Text {
    /// Starts a metric family; call it once per name.
    pub(super) fn family(&mut self, name: &'static str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        self.family = name;
        self.write(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    /// Writes a metric family with a single value.
    pub(super) fn one(&mut self, name: &'static str, kind: Kind, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.value::<&str>(&[], value);
    }

    pub(super) fn value<T: AsRef<str>>(&mut self, labels: &[(&str, T)], value: impl Display) {
        self.sample("", labels, None, value);
    }

    pub(super) fn value_with<T: AsRef<str>>(
        &mut self,
        labels: &[(&str, T)],
        more: (&str, &str),
        value: impl Display,
    ) {
        self.sample("", labels, Some(more), value);
    }

    /// Writes a histogram of microseconds. `counts` has a bucket for each of `bounds` and a last one for larger values;
    /// `sum` is the sum of all values.
    pub(super) fn histogram<T: AsRef<str>>(
        &mut self,
        labels: &[(&str, T)],
        bounds: &[u64],
        counts: &[u64],
        sum: u64,
    ) {
        let mut so_far: u64 = 0;
        let names = bounds.iter().map(|bound| seconds(*bound).to_string());
        let names = names.chain(["+Inf".to_owned()]);
        for (name, count) in names.zip(counts) {
            so_far = so_far.saturating_add(*count);
            self.sample("_bucket", labels, Some(("le", &name)), so_far);
        }
        self.sample("_sum", labels, None, seconds(sum));
        self.sample("_count", labels, None, so_far);
    }

    pub(super) fn finish(self) -> String {
        self.out
    }

    fn sample<T: AsRef<str>>(
        &mut self,
        ending: &str,
        labels: &[(&str, T)],
        more: Option<(&str, &str)>,
        value: impl Display,
    ) {
        self.out.push_str(self.family);
        self.out.push_str(ending);
        let labels = labels.iter().map(|(name, value)| (*name, value.as_ref()));
        let mut sign = '{';
        for (name, value) in labels.chain(more) {
            self.out.push(sign);
            sign = ',';
            self.write(format_args!("{name}=\"{}\"", escape(value)));
        }
        if sign == ',' {
            self.out.push('}');
        }
        self.write(format_args!(" {value}\n"));
    }

    fn write(&mut self, text: std::fmt::Arguments<'_>) {
        // Writing to a String cannot fail.
        let _ = self.out.write_fmt(text);
    }
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / MICROS
}

/// Escapes a label value for the Prometheus text format.
fn escape(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    escaped.replace('\n', "\\n")
}
