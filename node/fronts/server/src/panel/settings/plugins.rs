//! The page of plugins, and its actions.

use dunlin_api::{EnablePluginRequest, ErrorBody, PluginOptionsRequest, Right, op};
use dunlin_panel::{Fields, Notice, Section};
use dunlin_state::model::ServiceKey;

use super::{Api, Done, bad, unknown};

pub(super) async fn gather(api: &Api) -> Result<Section, ErrorBody> {
    Ok(Section::Plugins {
        all: api.ask::<op::Plugins>(&()).await?.plugins,
        images: api.ask::<op::ShowPermittedImages>(&()).await?,
        is_admin: api.caller().check(Right::Admin, None).is_ok(),
    })
}

pub(super) async fn act(api: &Api, fields: &Fields) -> Done {
    let subject = fields.get("subject");
    let (service, fingerprint) = subject.split_once(' ').unwrap_or((subject, ""));
    let service: ServiceKey = service.parse().map_err(bad)?;
    let (change, text) = match fields.get("do") {
        "enable" => (
            api.submit::<op::EnablePlugin>(
                &service,
                &EnablePluginRequest {
                    fingerprint: Some(fingerprint.to_owned()),
                },
            ),
            "is enabled",
        ),
        "disable" => (api.ask::<op::DisablePlugin>(&service), "is disabled"),
        "options" => (
            api.submit::<op::SetPluginOptions>(&service, &edited(fields)),
            "has the new options",
        ),
        other => return Err(unknown(other)),
    };
    change.await?;
    Ok(Notice::new(format!("{service} {text}.")))
}

/// Options that the person has not touched keep following their defaults, and the changes of others.
fn edited(fields: &Fields) -> PluginOptionsRequest {
    let edited = fields
        .below("option.")
        .filter(|(name, value)| fields.raw(&format!("before.{name}")) != *value);
    PluginOptionsRequest {
        set: edited
            .map(|(name, value)| (name.to_owned(), value.replace("\r\n", "\n")))
            .collect(),
        unset: Vec::new(),
    }
}
