//! One HTTP request to a replica of a plugin on this node.

use dunlin_outbound::{AddressFilter, Client, Error, Reach, read};
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::Replica;
use crate::Plugins;
use crate::wire::{MAX_ANSWER, Reply, in_time};

pub(super) struct Target<'a> {
    pub(super) plugins: &'a Plugins,
    pub(super) replica: &'a Replica,
    pub(super) api: Option<Value>,
}

impl Target<'_> {
    pub(super) async fn post(&self, path: &str, request: Vec<u8>) -> Reply {
        let Replica {
            address, plugin, ..
        } = self.replica;
        let request = Request::post(format!("http://{address}/{path}"))
            .header(CONTENT_TYPE, "application/json")
            .body(self.body(request)?.into());
        let request = request.map_err(|error| error.to_string())?;
        let client = Client::within(Reach::Filtered(AddressFilter {
            denied: Vec::new(),
            allowed: [*address].into(),
            ceiling: None,
        }));
        let broken = |error| match error {
            Error::TooLong => format!("its answer is larger than {} KiB", MAX_ANSWER >> 10),
            error => format!("it gives no answer to POST /{path}: {error}"),
        };
        in_time(plugin, async {
            let response = client.send(request).await.map_err(broken)?;
            // An error page may quote the request with its token, so only the status is shown.
            if !response.status().is_success() {
                return Err(format!(
                    "it answers POST /{path} with {}",
                    response.status()
                ));
            }
            Ok(read(response, MAX_ANSWER)
                .await
                .map_err(broken)?
                .into_body()
                .into())
        })
        .await
    }

    fn body(&self, mut request: Vec<u8>) -> Result<Vec<u8>, String> {
        // Another node has written the request, and must not be able to add keys beside it.
        serde_json::from_slice::<IgnoredAny>(&request).map_err(|error| error.to_string())?;
        let set = self
            .plugins
            .authority
            .directory
            .view()
            .trust
            .settings
            .plugin_options(&self.replica.id.service);
        let (options, api) = (
            json!(self.replica.plugin.options_with(&set)),
            json!(self.api),
        );
        request.splice(
            ..0,
            format!(r#"{{"options":{options},"api":{api},"request":"#).bytes(),
        );
        request.push(b'}');
        Ok(request)
    }
}
