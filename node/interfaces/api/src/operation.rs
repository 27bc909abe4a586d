//! The rows of [the table](crate::operations) as types and as data.

use dunlin_model::{ItemKey, Queue, Quota, ServiceKey, VolumeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::routes::{AddressKey, RunKey, Target};
use crate::*;

/// What the caller of an operation must be allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// Nothing but to have proven a key; the operation checks the ticket.
    Key,
    /// To read in some namespace; the operation filters out the other namespaces.
    Read,
    /// To read in all namespaces.
    ReadAll,
    /// To read in the namespace of the path.
    ReadIn,
    /// To write in the namespace of the path.
    WriteIn,
    /// To write in some namespace; the namespace of each change is checked when it is proposed.
    Write,
    /// To change what concerns all namespaces, such as nodes.
    Everywhere,
    /// To change cluster membership.
    Admin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub method: &'static str,
    pub path: &'static str,
    /// The section of the OpenAPI document.
    pub tag: &'static str,
    pub right: Right,
    /// Without one, a change needs `deploy`, and one that concerns all namespaces needs all verbs.
    pub verb: Option<Verb>,
}

pub trait Operation: 'static {
    const ROUTE: Route;
    type Target: Target;
    type Query: Serialize + DeserializeOwned + Send;
    type Body: Serialize + DeserializeOwned + Send;
    type Response: Serialize + DeserializeOwned + Send;

    fn path(target: &TargetOf<Self>, query: &Self::Query) -> String {
        routes::with_query(&routes::fill(Self::ROUTE.path, target), query)
    }
}

pub(crate) type TargetOf<O> = <<O as Operation>::Target as Target>::Borrowed;

/// The query or body of an operation that takes none.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Empty {}

macro_rules! first {
    ($first:ty $(, $other:ty)?) => {
        $first
    };
}

macro_rules! declare {
    ($($(#[$doc:meta])* $name:ident: $method:ident $path:literal in $tag:literal needs $right:ident $(to $verb:ident)?,
        $transport:ident($(target $target:ident)? $(query $query:ident)? $(body $body:ident)?) -> $response:ident,
        by $handler:path $(, client $client:ident)?;)*) => {
        /// One type for each operation.
        pub mod op {
            pub const ALL: &[super::Route] = &[$(<$name as super::Operation>::ROUTE),*];
            $(
                $(#[$doc])*
                #[derive(Debug)]
                pub enum $name {}

                impl $name {
                    pub const PATH: &str = $path;
                }
            )*
        }

        $(impl Operation for op::$name {
            const ROUTE: Route = Route {
                method: stringify!($method),
                path: $path,
                tag: $tag,
                right: Right::$right,
                verb: [$(Some(Verb::$verb),)? None][0],
            };
            type Target = first!($($target,)? ());
            type Query = first!($($query,)? Empty);
            type Body = first!($($body,)? Empty);
            type Response = $response;
        })*
    };
}

operations!(declare);
