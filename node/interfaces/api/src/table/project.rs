//! The operations on projects and their git repositories.

#[doc(hidden)]
#[macro_export]
macro_rules! project_rows { ($($before:tt)*) => { $crate::operations! { $($before)*
    /// Lists Compose projects, also removed ones that can be brought back.
    Projects: GET "/v1/projects" in "projects" needs Read,
        json() -> ProjectList,
        by dunlin_services::projects::stored::list, client projects;

    /// Lists the stored versions of a project's files, and says which one its services run.
    ProjectVersions: GET "/v1/projects/{namespace}/{name}" in "projects" needs ReadIn,
        json(target ProjectKey) -> ProjectHistory,
        by dunlin_services::projects::stored::history, client project_history;

    /// Returns the stored files of a project, without the content of its secrets.
    ProjectSource: GET "/v1/projects/{namespace}/{name}/files" in "projects" needs WriteIn to Variables,
        json(target ProjectKey query VersionQuery) -> StoredFiles,
        by dunlin_services::projects::stored::files, client project_files;

    /// Names the Compose files, env files and profiles of a project's deploy. The lists are empty if none are recorded.
    ProjectFileList: GET "/v1/projects/{namespace}/{name}/file-list" in "projects" needs ReadIn,
        json(target ProjectKey) -> FileList,
        by dunlin_services::projects::file_list::show, client project_file_list;

    /// Plans or deploys a change of a project's stored files, or a new project.
    EditProject: POST "/v1/project-edits" in "projects" needs Write,
        json(body ProjectEdit) -> DeployedProject,
        by dunlin_services::projects::stored::edit, client edit_project;

    /// Returns a project's services, secrets and files to the version before its last deploy.
    RollBackProject: POST "/v1/projects/{namespace}/{name}/rollback" in "projects" needs WriteIn,
        json(target ProjectKey query RollbackQuery) -> DeployReport,
        by dunlin_services::projects::rollback::roll_back, client roll_back_project;

        /// Stops a project, restores the backup from before its last update, rolls it back, and starts it.
        RollBackData: POST "/v1/projects/{namespace}/{name}/rollback-data" in "projects" needs WriteIn,
            json(target ProjectKey body DataRollbackRequest) -> DataRollback,
            by dunlin_services::projects::with_data::roll_back, client roll_back_data;

    /// Lists the git repositories from which projects are deployed, with their last deploys.
    Repositories: GET "/v1/git" in "projects" needs Read,
        json() -> RepositoryList,
        by dunlin_services::git::list, client repositories;

    /// Deploys a project from a git repository, or changes its settings. Later deploys have the caller's rights.
    SetRepository: PUT "/v1/git/{namespace}/{name}" in "projects" needs WriteIn,
        json(target ProjectKey body RepositoryRequest) -> Repository,
        by dunlin_services::git::set, client set_repository;

    /// Stops deploying from a repository. The project keeps running.
    RemoveRepository: DELETE "/v1/git/{namespace}/{name}" in "projects" needs WriteIn,
        json(target ProjectKey) -> ChangeResponse,
        by dunlin_services::git::remove, client remove_repository;

    /// Has the newest commit deployed, even if it was deployed or has failed before. Responds immediately.
    SyncRepository: POST "/v1/git/{namespace}/{name}/sync" in "projects" needs WriteIn,
        json(target ProjectKey body SyncRequest) -> Repository,
        by dunlin_services::git::sync, client sync_repository;

        /// Has a given commit or tag deployed. Responds immediately.
        DeployCommit: POST "/v1/git/{namespace}/{name}/commit" in "projects" needs WriteIn,
            json(target ProjectKey body CommitRequest) -> Repository,
            by dunlin_services::git::deploy_commit, client deploy_commit;

        /// Cancels a deploy from git and rolls back its changes. Responds immediately.
        CancelDeploy: POST "/v1/git/{namespace}/{name}/cancel" in "projects" needs WriteIn,
            json(target ProjectKey body CancelRequest) -> Repository,
            by dunlin_services::git::cancel, client cancel_deploy;

        /// Lists the templates of projects.
        Templates: GET "/v1/catalogue" in "projects" needs Write,
            json() -> Catalogue,
            by dunlin_services::git::catalogue::list, client templates;

        /// Names a git repository with further templates, once this node has read it.
        SetCatalogue: PUT "/v1/catalogue" in "projects" needs Admin,
            json(body CatalogueRequest) -> Catalogue,
            by dunlin_services::git::catalogue::set, client set_catalogue;

    /// Returns the log of a deploy from git, with the output of its builds.
    RepositoryLog: GET "/v1/git/{namespace}/{name}/log" in "projects" needs WriteIn to Variables,
        json(target ProjectKey query GitLogQuery) -> GitLog,
        by dunlin_services::git::log, client repository_log;

    /// Gives a repository a webhook, or its webhook a new secret.
    RepositoryWebhook: POST "/v1/git/{namespace}/{name}/webhook" in "projects" needs WriteIn,
        json(target ProjectKey) -> NewWebhook,
        by dunlin_services::git::webhook, client repository_webhook;
} } }
