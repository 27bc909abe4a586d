//! The refusal of a change whose risks are not accepted. It is one question, however many risks there are.

use std::collections::BTreeSet;

use dunlin_model::{Consent, Risk, RiskKind};

use super::{ErrorBody, ErrorCode};
use crate::AnswerChoice;

const NEEDS_CONSENT: &str = "the change needs your consent:";
const NEXT_RISK: &str = "\n  - ";
const OR_ACCEPT: &str = ", or give `--accept ";

fn joined<'a>(parts: impl Iterator<Item = &'a str>, between: &str) -> String {
    let mut known = BTreeSet::new();
    let parts: Vec<&str> = parts.filter(|part| known.insert(*part)).collect();
    parts.join(between)
}

fn choice(parameter: &str, value: String, meaning: &str) -> Vec<AnswerChoice> {
    vec![AnswerChoice {
        parameter: parameter.to_owned(),
        value,
        meaning: meaning.to_owned(),
    }]
}

impl ErrorBody {
    /// Its choice accepts exactly these risks.
    pub fn of_risks(risks: &BTreeSet<Risk>) -> Self {
        if !risks.iter().all(|risk| risk.kind == RiskKind::SharedData) {
            return Self::question(None, risks);
        }
        let message = joined(risks.iter().map(|risk| &*risk.message), "; ");
        let fix = joined(risks.iter().map(|risk| &*risk.fix), "; ");
        let meaning = "lets the replicas write to the same volume";
        Self {
            choices: choice("yes", "true".to_owned(), meaning),
            ..Self::new(ErrorCode::SharedData, message).with_hint(fix)
        }
    }

    /// Adds risks to a refusal of [others](Self::of_risks), unless it names them already.
    #[must_use]
    pub fn and_risks(&self, mut risks: BTreeSet<Risk>) -> Self {
        let named = Consent::default().and(self.risks().unwrap_or_default(), false);
        risks.retain(|risk| !named.allows(risk));
        if risks.is_empty() {
            return self.clone();
        }
        Self::question(Some(self), &risks)
    }

    /// The hint of a refusal of risks, for a caller that has no flag `--accept`.
    pub fn fix(&self) -> Option<&str> {
        Some(self.hint.as_ref()?.rsplit_once(OR_ACCEPT)?.0)
    }

    fn question(earlier: Option<&Self>, risks: &BTreeSet<Risk>) -> Self {
        let lines = earlier.into_iter().flat_map(|body| {
            let lines = body
                .message
                .trim_start_matches(NEEDS_CONSENT)
                .split(NEXT_RISK);
            lines.map(str::trim).filter(|line| !line.is_empty())
        });
        let lines = lines.chain(risks.iter().map(|risk| &*risk.message));
        let lines = joined(lines, NEXT_RISK);
        let first = if lines.contains(NEXT_RISK) {
            NEXT_RISK
        } else {
            " "
        };
        let fix = earlier.and_then(|body| body.fix().or(body.hint.as_deref()));
        let fixes = fix.into_iter().chain(risks.iter().map(|risk| &*risk.fix));
        let own: Vec<String> = risks.iter().map(Risk::name).collect();
        let names = earlier.and_then(Self::risks).into_iter();
        let names = names.flat_map(|names| names.split(','));
        let names = joined(names.chain(own.iter().map(String::as_str)), ",");
        let kinds = names.split(',').filter_map(|name| name.split(':').next());
        let hint = format!("{}{OR_ACCEPT}{}`", joined(fixes, "; "), joined(kinds, ","));
        let message = format!("{NEEDS_CONSENT}{first}{lines}");
        Self {
            choices: choice(Consent::PARAMETER, names, "makes the change anyway"),
            ..Self::new(ErrorCode::Refused, message).with_hint(hint)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_question_lists_all_risks_and_names_each_kind_once() {
        let risk = |kind, name: &str| Risk::new(kind, name, format!("{name} is lost"), "keep it");
        let first = ErrorBody::of_risks(&[risk(RiskKind::OtherData, "a")].into());
        assert_eq!(first.message, "the change needs your consent: a is lost");
        let more = [
            risk(RiskKind::OtherData, "a"),
            risk(RiskKind::OtherData, "b"),
            risk(RiskKind::EmptyVariable, "C"),
        ];
        let all = first.and_risks(more.clone().into());
        assert_eq!(all, ErrorBody::of_risks(&more.into()));
        assert_eq!(all.message.lines().count(), 4);
        assert_eq!(
            all.hint.as_deref(),
            Some("keep it, or give `--accept other-data,empty-variable`")
        );
        assert_eq!(
            all.risks(),
            Some("other-data:a,other-data:b,empty-variable:C")
        );
    }
}
