//! The generated OpenAPI document. Each operation is a marker function that carries its description. The daemon's
//! handlers live elsewhere and use the same [`routes`](crate::routes) and types.

use utoipa::OpenApi;

pub fn openapi() -> utoipa::openapi::OpenApi {
    Contract::openapi()
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Dunlin node API",
        version = "1",
        description = "Answered by every node, on a Unix socket, and over TLS where that is configured. Instants are milliseconds since \
            the Unix epoch, durations milliseconds, sizes bytes. Every failure has an `ErrorBody`."
    ),
    paths(
        nodes::redeem,
        nodes::version,
        nodes::openapi_document,
        nodes::node,
        nodes::nodes,
        nodes::availability,
        nodes::labels,
        nodes::role,
        nodes::maintenance,
        nodes::remove_node,
        nodes::audit,
        services::deploy,
        services::plan,
        services::deploy_project,
        services::remove_services,
        services::state,
        services::import_state,
        services::undo,
        services::services,
        services::inspect,
        services::remove,
        services::scale,
        services::stop,
        services::start,
        services::explain,
        services::history,
        services::revisions,
        services::rollout,
        services::steer,
        services::ask_run,
        services::cancel_run,
        services::jobs,
        services::logs,
        services::exec,
        services::namespaces,
        services::quota,
        nodes::rebalance_plan,
        nodes::rebalance,
        items::secrets,
        items::secret,
        items::put_secret,
        items::remove_secret,
        items::plan_secret,
        items::configs,
        items::config,
        items::put_config,
        items::remove_config,
        items::images,
        items::load_image,
        items::image_layers,
        items::stored_images,
        items::prune_images,
        items::check_login,
        data::volumes,
        data::volume,
        data::create_volume,
        data::remove_volume,
        data::export_volume,
        data::import_volume,
        data::back_up_volume,
        data::restore_volume,
        data::backups,
        data::backup_targets,
        data::add_backup_target,
        data::remove_backup_target,
        data::check_backup_target,
        data::recover,
        data::move_volume,
        data::promote_volume,
        services::replicas,
        services::convergence,
        services::routing,
        nodes::metrics,
        nodes::ticket,
        nodes::join_status,
        nodes::join,
        nodes::leave,
        nodes::pause,
        nodes::doctor,
        services::snapshot,
        nodes::events,
        nodes::alerts,
        nodes::test_alert,
        nodes::silence_alert,
        nodes::test_log_target,
        services::stats,
    )
)]
struct Contract;

/// Writes the attribute that all operations share: a 200 with a body, and errors.
macro_rules! operation {
    ($(#[$doc:meta])* $name:ident: $method:ident $path:ident $(in $tag:literal)?
        $(, params($($params:tt)*))? $(, takes $request:ident)? => $answer:ident $($kind:literal)?) => {
        $(#[$doc])*
        #[utoipa::path(
            $method,
            path = routes::$path,
            $(tag = $tag,)?
            $(params($($params)*),)?
            $(request_body = $request,)?
            responses(
                (status = 200, description = "Done", body = $answer $(, content_type = $kind)?),
                (status = "default", description = "Failed", body = ErrorBody)
            )
        )]
        #[expect(dead_code, reason = "only its description is used")]
        fn $name() {}
    };
}

mod data;
mod items;
mod nodes;
mod services;
