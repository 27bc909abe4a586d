//! Asks an admission plugin about a change.

use dunlin_api::{ErrorBody, ErrorCode, EventRecord, Review, ReviewAnswer};
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Reviewer;
use dunlin_state::model::PluginApproval;
use futures::future::BoxFuture;

use crate::Plugins;
use crate::wire::one_line;

const MAX_WARNINGS: usize = 20;

impl Reviewer for Plugins {
    fn review<'a>(
        &'a self,
        plugin: &'a PluginApproval,
        review: Review,
    ) -> BoxFuture<'a, Result<Vec<String>, ErrorBody>> {
        Box::pin(async move {
            let verdict = verdict(plugin, self.call(plugin, &review, |_| Ok(())).await);
            // Automatic updates report only through events. A refused dry run counts too, since it ends a deploy.
            let said = match &verdict {
                Ok(_) if review.dry_run => &[],
                Ok(warnings) => warnings.as_slice(),
                Err(refusal) => std::slice::from_ref(&refusal.message),
            };
            let first = review.services.first().map(|one| &one.service);
            // The text may be about any of the services, and an event is shown to the namespace of one.
            let service = first.filter(|first| {
                review
                    .services
                    .iter()
                    .all(|one| one.service.namespace() == first.namespace())
            });
            for text in said {
                self.events.push(EventRecord {
                    at: wall_millis(),
                    warning: true,
                    text: format!("a change by {}: {text}", review.author),
                    service: service.cloned(),
                    ..EventRecord::default()
                });
            }
            verdict
        })
    }
}

fn verdict(
    PluginApproval { service, plugin }: &PluginApproval,
    answer: Result<ReviewAnswer, String>,
) -> Result<Vec<String>, ErrorBody> {
    let name = service.name();
    let refusal = |text| ErrorBody::new(ErrorCode::Refused, text);
    match answer {
        Ok(ReviewAnswer {
            allowed: true,
            warnings,
            ..
        }) => Ok(warnings
            .iter()
            .flatten()
            .take(MAX_WARNINGS)
            .map(|text| format!("the plugin {name} says: {}", one_line(text)))
            .collect()),
        Ok(ReviewAnswer { reason, .. }) => {
            let reason = reason
                .as_deref()
                .filter(|text| !text.is_empty())
                .unwrap_or("it gives no reason");
            Err(refusal(format!(
                "the plugin {name} refuses: {}",
                one_line(reason)
            )))
        }
        Err(why) if plugin.fails_open => Ok(vec![format!(
            "the plugin {name} has not checked this change: {why}"
        )]),
        Err(why) => Err(refusal(format!(
            "the plugin {name} must check this change, but {why}"
        ))
        .with_hint(format!(
            "try again; an admin can repair {service}, or run `dunlin plugin disable {name}`"
        ))),
    }
}
