"""WordPress: PHP-FPM, nginx and cron share one volume, and MariaDB has another. A write is a post with an upload."""

from urllib.parse import urlsplit

from harness.applications import catalog
from harness.applications.application import Answer, Application, Record, attachment, document, form
from harness.checks import require, until
from harness.hosts import Host

USER, PASSWORD = "admin", "lab-password-1"
API = "/index.php?rest_route=/wp/v2"


class WordPress(Application):
    name = "wordpress"
    port = 8080
    images = [catalog.WORDPRESS, catalog.MARIADB, catalog.NGINX]

    def install(self, host: Host) -> None:
        until("WordPress shows its installer", lambda: self.request(host, "/wp-admin/install.php"), 180)
        owner = {"user_name": USER, "admin_password": PASSWORD, "admin_password2": PASSWORD}
        fields = form(weblog_title="Lab", admin_email="admin@example.org", **owner)
        page = self.request(host, "/wp-admin/install.php?step=2", fields).content
        require(b"WordPress has been installed" in page, f"the installer answers {page[-2000:]!r}")

    def probe(self, host: Host) -> Answer:
        return self.request(host, f"{API}/categories")

    def log_in(self, host: Host) -> dict[str, str]:
        """Returns the headers with which the editor in a browser calls the API."""
        answer = self.request(host, "/wp-login.php", form(log=USER, pwd=PASSWORD), status=302)
        cookies = {"Cookie": "; ".join(each.split(";")[0] for each in answer.headers.get_all("Set-Cookie", []))}
        nonce = self.request(host, "/wp-admin/admin-ajax.php?action=rest-nonce", headers=cookies)
        return cookies | {"X-WP-Nonce": nonce.content.decode()}

    def is_listed(self, host: Host, record: Record) -> bool:
        # After a failover, the next post gets the id of the first lost one.
        post = self.find(host, f"{API}/posts/{record.key}")
        return bool(post and post["title"]["rendered"] == record.title)

    def store(self, host: Host, title: str, upload: bytes) -> str:
        session = self.log_in(host)
        file = self.request(host, f"{API}/media", attachment("file", f"{title}.txt", upload), session, 201).json()
        post = document(title=title, status="publish", content=f'<a href="{file["source_url"]}">Download</a>')
        return str(self.request(host, f"{API}/posts", post, session, 201).json()["id"])

    def fetch(self, host: Host, record: Record) -> bytes:
        post = self.request(host, f"{API}/posts/{record.key}").json()
        require(post["title"]["rendered"] == record.title, f"the post's title is {post['title']}")
        link = post["content"]["rendered"].split('"')[1]
        page = self.request(host, post["link"].removeprefix(f"http://{self.name}.example.org")).content
        require(link.encode() in page, "the post's page does not link to the upload")
        return self.request(host, urlsplit(link).path).content
