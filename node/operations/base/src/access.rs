//! This node's view of users, logins and tokens. Requests are authenticated from it without asking the engine.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use dunlin_state::desired::{Desired, GrantKind, NoAccess, TrustRecords};
use dunlin_state::desired::{Extent, Permit};
use dunlin_state::model::{PanelLogin, PanelSite};
use dunlin_trust::{Chain, PublicKey, Role};
use tokio::sync::{Notify, watch};

use crate::Caller;
use crate::clock::wall_millis;

/// Certificates that wait for their record. Further ones are noted at their next request.
const MAX_UNRECORDED: usize = 64;

#[derive(Debug, Clone, Default)]
pub struct AccessView {
    pub trust: Arc<TrustRecords>,
    pub site: Arc<PanelSite>,
    /// The config from which `site` was read.
    stored: Option<Bytes>,
}

impl AccessView {
    pub fn provider(&self) -> Option<&PanelLogin> {
        self.site.login.as_ref()
    }

    pub fn role(&self, id: &PublicKey) -> Result<Permit, NoAccess> {
        self.trust
            .grants
            .role(id, (self.provider(), &self.trust.settings), wall_millis())
    }

    /// All that a caller's rights depend on. Its connections and streams end when this changes.
    pub fn standing(&self, caller: &Caller) -> impl PartialEq + Send + Sync + use<> {
        let open = self.trust.settings.namespaces().filter(|(name, _)| {
            caller.bounds().is_some() && self.extent(caller, name) == Extent::Host
        });
        (
            caller.author(),
            caller.permit().cloned(),
            Vec::from_iter(open.map(|(name, _)| name.to_owned())),
        )
    }

    /// How far the code that the caller runs in this namespace may reach.
    pub fn extent(&self, caller: &Caller, namespace: &str) -> Extent {
        caller.bounds().map_or(Extent::Host, |bounds| {
            bounds.extent(&self.trust.settings, namespace)
        })
    }
}

/// What a client has shown. A cookie opens only the panel, and a key only the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    Key(PublicKey),
    Cookie(PublicKey),
}

#[derive(Debug, Default)]
pub struct Activity {
    pub last_use: BTreeMap<PublicKey, u64>,
    /// Valid certificates that have no grant yet.
    pub unrecorded: BTreeMap<PublicKey, Chain>,
}

#[derive(Debug, Default)]
pub struct Directory {
    view: watch::Sender<AccessView>,
    activity: Mutex<Activity>,
    /// Signalled when the view or the activity has changed.
    pub changed: Notify,
    /// The address of `--api-listen`.
    pub api_address: OnceLock<SocketAddr>,
}

impl Directory {
    /// Cheap if nothing has changed.
    pub fn follow(&self, desired: &Desired) {
        let config = PanelSite::config()
            .ok()
            .and_then(|key| desired.items.configs.get(&key));
        let stored = config.map(|config| &config.stored);
        let changed = self.view.send_if_modified(|view| {
            if Arc::ptr_eq(&view.trust, &desired.trust) && view.stored.as_ref() == stored {
                return false;
            }
            let site = stored.and_then(|stored| serde_json::from_slice(stored).ok());
            *view = AccessView {
                trust: Arc::clone(&desired.trust),
                site: site.unwrap_or_default(),
                stored: stored.cloned(),
            };
            true
        });
        if changed {
            self.changed.notify_one();
        }
    }

    pub fn view(&self) -> AccessView {
        self.view.borrow().clone()
    }

    pub async fn until(&self, holds: impl FnMut(&AccessView) -> bool) {
        // The wait fails only without a sender, which `self` is.
        let _held = self.view.subscribe().wait_for(holds).await.is_ok();
    }

    pub fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The caller with its present role. Counts as a use.
    pub fn caller(&self, shown: Shown) -> Result<Caller, NoAccess> {
        let (view, Shown::Key(id) | Shown::Cookie(id)) = (self.view(), shown);
        let grant = view.trust.grants.valid(&id, wall_millis())?;
        let name = match (shown, grant.kind) {
            (Shown::Key(_), GrantKind::Token) => format!("token {}", grant.name),
            (Shown::Key(_), GrantKind::Device | GrantKind::Certificate)
            | (Shown::Cookie(_), GrantKind::Browser) => grant.name.clone(),
            _ => return Err(NoAccess::Unknown),
        };
        let role = view.role(&id)?;
        self.activity().last_use.insert(id, wall_millis());
        self.changed.notify_one();
        let author = format!("{name} ({role})");
        Ok(Caller::permitted(id, role)
            .guarding_plugins(&view.trust.settings, true)
            .named(author))
    }

    /// The holder of a key that was found to have this role.
    pub fn key_holder(&self, key: PublicKey, role: Role) -> Caller {
        let settings = &self.view().trust.settings;
        Caller::permitted(key, Permit::preset(role).grandfathered(settings))
            .guarding_plugins(settings, true)
    }

    pub fn subscribe(&self) -> watch::Receiver<AccessView> {
        self.view.subscribe()
    }

    pub(crate) fn note_unrecorded(&self, key: PublicKey, chain: &Chain) {
        let unrecorded = &mut self.activity().unrecorded;
        if unrecorded.len() < MAX_UNRECORDED {
            unrecorded.insert(key, chain.clone());
            self.changed.notify_one();
        }
    }
}
