//! `dunlin label`

use clap::Args;
use dunlin_api::client::Client;
use dunlin_api::{Exit, LabelsRequest};

use super::sharing::{self, AcceptArgs, Accepted};
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin label`.
#[derive(Debug, Args)]
pub struct LabelArgs {
    /// The node
    pub node: String,
    /// Labels to set (KEY=VALUE) or remove (KEY-)
    #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
    pub labels: Vec<String>,
    /// The accepted risks.
    #[command(flatten)]
    pub risks: AcceptArgs,
}

pub async fn run(args: &LabelArgs, context: &mut Context) -> Result<Exit, Failure> {
    let request = request(&args.labels)?;
    let set = async |client: &Client, accepted: Accepted| {
        let request = LabelsRequest {
            accept: accepted.risks,
            ..request.clone()
        };
        client.set_labels(&args.node, &request).await
    };
    let answer = sharing::send(Accepted::new(false, args.risks.list()), context, set).await?;
    if context.json {
        context.out.json(&answer)?;
    } else {
        let word = if answer.changed {
            "changed"
        } else {
            "unchanged"
        };
        context
            .out
            .line(format!("labels of {}: {word}", args.node))?;
    }
    Ok(Exit::Ok)
}

fn request(words: &[String]) -> Result<LabelsRequest, Failure> {
    let mut request = LabelsRequest::default();
    for word in words {
        match (word.split_once('='), word.strip_suffix('-')) {
            (Some((key, value)), _) if !key.is_empty() => {
                request.set.insert(key.to_owned(), value.to_owned());
            }
            (None, Some(key)) if !key.is_empty() => request.remove.push(key.to_owned()),
            (Some(_) | None, _) => {
                let message = format!("'{word}' is neither KEY=VALUE nor KEY-");
                return Err(Failure::usage(message));
            }
        }
    }
    Ok(request)
}
