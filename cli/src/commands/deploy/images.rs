//! Asks the node to resolve image tags to digests.

use clap::{Args, ValueEnum};
use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, ImageContent, ImageQuestion};

use crate::context::Context;
use crate::failure::Failure;

/// Most images in one request.
const MAX_IMAGES: usize = 500;

/// Arguments for the pull policy.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct PullArgs {
    /// When to resolve tags at the registry; 'always' finds tags that were pushed again
    #[arg(long, value_enum, value_name = "WHEN")]
    pub pull: Option<Pull>,
}

/// The pull policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Pull {
    /// Also for tags that are already deployed
    Always,
    /// For tags that are not deployed yet and that the connected node does not have
    Missing,
    /// Never; an image that the connected node does not have is refused
    Never,
}

impl PullArgs {
    pub(in crate::commands) fn when(self) -> Option<dunlin_deploy::Pull> {
        self.pull.map(|pull| match pull {
            Pull::Always => dunlin_deploy::Pull::Always,
            Pull::Missing => dunlin_deploy::Pull::Missing,
            Pull::Never => dunlin_deploy::Pull::Never,
        })
    }
}

/// Asks the node for digests. An error or a timeout does not stop the deploy.
pub(in crate::commands) async fn ask(
    namespace: &str,
    questions: Vec<ImageQuestion>,
    context: &Context,
) -> Result<Vec<ImageContent>, Failure> {
    let mut answers = Vec::new();
    for part in questions.chunks(MAX_IMAGES) {
        match context.client.images(namespace, part.to_vec()).await {
            Ok(found) => answers.extend(found),
            Err(ClientError::Answered(body)) if body.code == ErrorCode::Forbidden => {
                return Err(ClientError::Answered(body).into());
            }
            Err(error) => answers.extend(part.iter().map(|question| ImageContent {
                image: question.image.clone(),
                silent: true,
                reason: Some(error.to_string()),
                ..ImageContent::default()
            })),
        }
    }
    Ok(answers)
}
