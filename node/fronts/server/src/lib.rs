//! The daemon's fronts: `/v1`, the panel, webhooks, metrics, and requests of other nodes. They identify the caller and
//! translate; the subjects' crates perform the operations.

mod body;
mod docker;
pub mod listener;
mod local;
mod panel;
pub mod peers;
pub mod remote;
mod scrape;
mod v1;
mod webhooks;

use std::sync::Arc;

use dunlin_data::Data;
use dunlin_docker::Docker;
use dunlin_images::Images;
use dunlin_ingress::http_proxy::Certificates;
use dunlin_members::Members;
use dunlin_monitor::Monitor;
use dunlin_plugins::Plugins;
use dunlin_services::Services;

pub struct Subjects {
    pub services: Services,
    pub members: Members,
    pub docker: Docker,
    pub monitor: Monitor,
    pub certificates: Arc<Certificates>,
}

/// Lets the router find the subject that an operation's function takes.
macro_rules! subjects {
    ($($subject:ty: $($field:ident).+),*) => {$(
        impl AsRef<$subject> for Subjects {
            fn as_ref(&self) -> &$subject {
                &self.$($field).+
            }
        }
    )*};
}

subjects! { Services: services, Data: services.data, Images: services.images, Members: members, Monitor: monitor, Plugins: monitor.plugins, Docker: docker }
