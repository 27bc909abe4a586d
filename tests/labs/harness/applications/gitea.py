"""Gitea and PostgreSQL, with their data in folders. A write is a repository with a commit and an issue's attachment."""

from base64 import b64encode
from urllib.parse import urlsplit

from harness.applications import catalog
from harness.applications.application import Answer, Application, Body, Record, attachment, document, form
from harness.checks import require, until
from harness.hosts import Host

USER, PASSWORD = "owner", "lab-password-1"
LOGIN = {"Authorization": f"Basic {b64encode(f'{USER}:{PASSWORD}'.encode()).decode()}"}
# The Compose file names the first.
VERSION, NEXT_VERSION = "1.25.4", "1.25.5"


class Gitea(Application):
    name = "gitea"
    port = 3000
    images = [catalog.gitea(VERSION), catalog.gitea(NEXT_VERSION), catalog.POSTGRES]

    def install(self, host: Host) -> None:
        until("Gitea shows its installer", lambda: self.request(host, "/"), 180)
        fields = form(
            db_type="postgres",
            db_host="db:5432",
            db_user="gitea",
            db_passwd="gitea",
            db_name="gitea",
            ssl_mode="disable",
            app_name="Lab",
            repo_root_path="/data/git/repositories",
            log_root_path="/data/gitea/log",
            run_user="git",
            domain="gitea.example.org",
            app_url=f"{'https' if self.tls else 'http'}://gitea.example.org/",
            ssh_port="22",
            http_port="3000",
            offline_mode="on",
            admin_name=USER,
            admin_email="owner@example.org",
            admin_passwd=PASSWORD,
            admin_confirm_passwd=PASSWORD,
        )
        # The installer shows its form again while PostgreSQL is still starting.
        until("the installer succeeds", lambda: b"goto-after-install" in self.request(host, "/", fields).content, 180)
        self.wait(host)

    def probe(self, host: Host) -> Answer:
        return self.request(host, f"/api/v1/users/{USER}")

    def version(self, host: Host) -> str:
        return str(self.request(host, "/api/v1/version").json()["version"])

    def is_listed(self, host: Host, record: Record) -> bool:
        return bool(self.find(host, f"/api/v1/repos/{USER}/{record.title}/issues/1").get("assets"))

    def store(self, host: Host, title: str, upload: bytes) -> str:
        def create(path: str, body: Body) -> Answer:
            return self.request(host, f"/api/v1{path}", body, LOGIN, 201)

        repository = f"/repos/{USER}/{title}"
        create("/user/repos", document(name=title, auto_init=True))
        commit = create(f"{repository}/contents/note.txt", document(content=b64encode(title.encode()).decode()))
        create(f"{repository}/issues", document(title=title))
        create(f"{repository}/issues/1/assets", attachment("attachment", f"{title}.txt", upload))
        return str(commit.json()["commit"]["sha"])

    def fetch(self, host: Host, record: Record) -> bytes:
        repository = f"{USER}/{record.title}"
        # This is the request with which `git clone` begins.
        references = self.request(host, f"/{repository}.git/info/refs?service=git-upload-pack").content
        require(f"{record.key} refs/heads/main".encode() in references, "the branch does not have the commit")
        file = self.request(host, f"/{repository}/raw/commit/{record.key}/note.txt").content
        require(file == record.title.encode(), "the committed file differs")
        issue = self.request(host, f"/api/v1/repos/{repository}/issues/1").json()
        require(issue["title"] == record.title and issue["assets"], "the issue lacks its title or its attachment")
        return self.request(host, urlsplit(issue["assets"][0]["browser_download_url"]).path).content
