//! Joining another cluster, and pausing a node.

use super::{Client, ClientError, Empty};
use crate::{ChangeResponse, JoinRequest, JoinStatus, routes};

impl Client {
    /// Moves the node to the ticket's cluster. The node responds first and is then briefly unavailable;
    /// [`Client::join_status`] reports the result.
    pub async fn join(&self, ticket: &str) -> Result<ChangeResponse, ClientError> {
        let ticket = ticket.to_owned();
        self.post(routes::JOIN, &JoinRequest { ticket }).await
    }

    /// Asks the node to hand over its replicas before its daemon is stopped temporarily.
    pub async fn pause(&self) -> Result<ChangeResponse, ClientError> {
        self.post(routes::PAUSE, &Empty {}).await
    }

    /// Returns the node's cluster and the result of its last attempt to join another.
    pub async fn join_status(&self) -> Result<JoinStatus, ClientError> {
        self.get(routes::JOIN).await
    }
}
