//! Follows the cluster's ACME setting.

use dunlin_state::model::AcmeSetting;

use super::plan::OrderState;
use super::{Certificates, now};
use crate::http_proxy::{AccountBinding, AcmeConfig};

/// The file for the setting's root certificate, from which the HTTP client reads it.
const ROOT: &str = "acme-root.pem";

/// Seconds until all nodes have a changed setting. A node that asked earlier would adopt another's old backoff.
const SPREAD: u64 = 2;

impl Certificates {
    /// The authority from which this node orders.
    pub(super) fn acme(&self) -> Option<AcmeConfig> {
        self.setup
            .acme
            .clone()
            .or_else(|| self.with_state(|state| Some(state.setting.as_ref()?.1.clone())))
    }

    /// Whether this node orders by its own flags alone.
    pub(crate) fn orders_alone(&self) -> bool {
        self.setup.acme.is_some() && self.with_state(|state| state.setting.is_none())
    }

    fn read_setting(&self) -> Option<(AcmeSetting, AcmeConfig)> {
        let (vault, key) = (&self.setup.vault, AcmeSetting::key().ok()?);
        let setting: AcmeSetting = serde_json::from_slice(&vault.config(&key)?).ok()?;
        if !self.membership().has_all(self.me()) {
            return None;
        }
        let binding = setting.binding.clone().zip(vault.value(&key));
        let config = AcmeConfig {
            directory: setting.directory.clone(),
            contact: Some(setting.email.clone()),
            dns: self.setup.acme_dns.clone(),
            root: setting.root.as_ref().map(|_| self.setup.dir.join(ROOT)),
            binding: binding.map(|(id, key)| AccountBinding { id, key }),
        };
        Some((setting, config))
    }

    /// Returns whether the setting has changed. Failed orders are then tried again.
    pub(super) async fn follow_setting(&self) -> bool {
        let setting = self.read_setting();
        if self.with_state(|state| state.setting == setting) {
            return false;
        }
        if let Some(root) = setting
            .as_ref()
            .and_then(|(setting, _)| setting.root.as_ref())
            && let Err(error) = tokio::fs::write(self.setup.dir.join(ROOT), root).await
        {
            tracing::debug!(%error, "cannot store the root certificate of the ACME authority");
            return false;
        }
        self.with_state(|state| {
            state.setting = setting;
            state.unorderable.clear();
            for trouble in state
                .troubles
                .values_mut()
                .filter(|trouble| !trouble.order.making)
            {
                (trouble.order, trouble.reason) = (OrderState::default(), None);
                (trouble.again, trouble.barred) = (now() + SPREAD, 0);
            }
        });
        true
    }
}
