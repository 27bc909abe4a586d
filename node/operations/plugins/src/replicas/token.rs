//! A replica's token, and the port of its node at which that opens the API.
//!
//! The token is stored nowhere. It ends, with all its connections, when the replica ends or the plugin is disabled.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_base::Caller;
use dunlin_trust::{Role, SecretKey, Token};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use super::Replica;
use crate::Plugins;

const MAX_CONNECTIONS: usize = 16;
/// Delay after a failed `accept`, which keeps failing while all file descriptors are in use.
const PAUSE: Duration = Duration::from_millis(50);

/// Serves the API on one connection.
#[derive(Clone)]
pub struct ApiServer(
    pub Arc<dyn Fn(TcpStream, TokenHolder) -> BoxFuture<'static, ()> + Send + Sync>,
);

/// The caller of the requests that show the right token.
#[derive(Clone)]
pub struct TokenHolder(Caller);

impl TokenHolder {
    pub fn caller(&self, token: &Token) -> Option<Caller> {
        (self.0.key() == Some(token.key.public())).then(|| self.0.clone())
    }
}

pub(super) struct Api {
    listener: TcpListener,
    address: SocketAddr,
    token: Token,
    role: Role,
}

impl Api {
    /// `None` for a plugin without a role.
    pub(super) async fn open(plugins: &Plugins, replica: &Replica) -> io::Result<Option<Self>> {
        let Some(role) = replica.plugin.roles().find_map(|role| role.parse().ok()) else {
            return Ok(None);
        };
        let listener = listen(plugins, replica).await?;
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|error| io::Error::other(error.to_string()))?;
        let token = Token {
            cluster: plugins.info.cluster,
            key: SecretKey::from_seed(seed),
        };
        Ok(Some(Self {
            address: listener.local_addr()?,
            listener,
            token,
            role,
        }))
    }

    pub(super) fn describe(&self) -> Value {
        json!({ "url": format!("http://{}", self.address), "token": self.token.reveal() })
    }

    pub(super) async fn serve(&self, plugins: &Plugins, replica: &Replica, server: ApiServer) {
        let author = format!("plugin {} ({})", replica.id.service.name(), self.role);
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                Some(_ended) = connections.join_next() => continue,
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => accepted,
            };
            match accepted {
                // A replica may have further addresses, but other containers must not take all its connections.
                Ok((stream, from))
                    if from.ip() == replica.address.ip()
                        || connections.len() < MAX_CONNECTIONS / 2 =>
                {
                    let caller = plugins
                        .authority
                        .directory
                        .key_holder(self.token.key.public(), self.role.clone());
                    connections.spawn(server.0(stream, TokenHolder(caller.named(author.clone()))));
                }
                Ok(_stranger) => {}
                Err(_no_descriptor) => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}

/// Prefers the plugin's own virtual address, to which a host's firewall lets containers through.
async fn listen(plugins: &Plugins, replica: &Replica) -> io::Result<TcpListener> {
    let own = plugins
        .routes
        .borrow()
        .services
        .get(&replica.id.service)
        .and_then(|route| route.vip.addresses().into_iter().find(IpAddr::is_ipv4));
    if let Some(own) = own.filter(|own| !own.is_loopback() && !replica.address.ip().is_loopback())
        && let Ok(listener) = TcpListener::bind((own, 0)).await
    {
        return Ok(listener);
    }
    // Connecting sends nothing, and shows this host's address on the replica's network.
    let any: IpAddr = if replica.address.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let route = UdpSocket::bind((any, 0)).await?;
    route.connect(replica.address).await?;
    TcpListener::bind((route.local_addr()?.ip(), 0)).await
}
