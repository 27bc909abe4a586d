"""Stand-ins for official images, with their names, variables, volumes, ports, users and stop signals."""

from harness.applications.images import PATH, RECIPES, Image

ENTRYPOINT = ["docker-entrypoint.sh"]

DEBIAN = Image(
    "debian:latest",
    "debian",
    packages="base-files base-passwd bash coreutils dash findutils grep hostname libc-bin libstdc++6 netbase openssl "
    "sed tar tzdata util-linux",
)

WORDPRESS = Image(
    "wordpress:fpm",
    "wordpress",
    DEBIAN,
    packages="php-cli php-fpm php-mysql",
    bare_packages="wordpress wordpress-theme-twentytwentythree libjs-underscore php-getid3",
    config={
        "Env": [f"PATH={PATH}", "PHP_INI_SCAN_DIR=/usr/local/etc/php/conf.d"],
        "Entrypoint": ENTRYPOINT,
        "Cmd": ["php-fpm"],
        "WorkingDir": "/var/www/html",
        "Volumes": {"/var/www/html": {}},
        "ExposedPorts": {"9000/tcp": {}},
        "StopSignal": "SIGQUIT",
    },
)

MARIADB = Image(
    "mariadb:latest",
    "mariadb",
    DEBIAN,
    packages="mariadb-server",
    config={
        "Entrypoint": ENTRYPOINT,
        "Cmd": ["mariadbd"],
        "Volumes": {"/var/lib/mysql": {}},
        "ExposedPorts": {"3306/tcp": {}},
    },
)

NGINX = Image(
    "nginx:latest",
    "nginx",
    DEBIAN,
    packages="nginx",
    config={"Cmd": ["nginx", "-g", "daemon off;"], "ExposedPorts": {"80/tcp": {}}, "StopSignal": "SIGQUIT"},
)

POSTGRES = Image(
    "postgres:latest",
    "postgres",
    DEBIAN,
    packages="postgresql",
    config={
        "Env": [f"PATH={PATH}", "LANG=C.UTF-8", "PGDATA=/var/lib/postgresql/data"],
        "Entrypoint": ENTRYPOINT,
        "Cmd": ["postgres"],
        "Volumes": {"/var/lib/postgresql/data": {}},
        "ExposedPorts": {"5432/tcp": {}},
        "StopSignal": "SIGINT",
    },
)

REDIS = Image(
    "redis:latest",
    "redis",
    DEBIAN,
    packages="redis-server",
    config={
        "Entrypoint": ENTRYPOINT,
        "Cmd": ["redis-server"],
        "WorkingDir": "/data",
        "Volumes": {"/data": {}},
        "ExposedPorts": {"6379/tcp": {}},
    },
)

# A build in a lab cannot reach PyPI, so this image has the shop's requirements already.
PYTHON = Image(
    "python:3",
    "python",
    DEBIAN,
    packages="celery gunicorn python3-django python3-psycopg2 python3-redis",
    config={"Cmd": ["python3"]},
)

GIT = Image("git:latest", parent=DEBIAN, packages="git")


def gitea(version: str) -> Image:
    config = {
        "Env": [f"PATH={PATH}", "USER=git", "GITEA_CUSTOM=/data/gitea"],
        "Entrypoint": ["/usr/bin/entrypoint"],
        "Cmd": ["gitea", "web"],
        "Volumes": {"/data": {}},
        "ExposedPorts": {"22/tcp": {}, "3000/tcp": {}},
    }
    return Image(f"gitea/gitea:{version}", "gitea", GIT, conda=f"gitea={version}", config=config)


def postgres(major: int) -> Image:
    """Debian has only one major version. The recipe has a list of conda-forge's packages for each."""
    packages = f"--file={RECIPES}/postgres-version/{major}"
    return Image(f"postgres:{major}", "postgres-version", POSTGRES, conda=packages, config=POSTGRES.config)


ORDERS = Image(
    "example/shop:1",
    "orders",
    POSTGRES,
    bare_packages="busybox",
    config={"Cmd": ["busybox", "httpd", "-f", "-h", "/www"], "StopSignal": "SIGKILL"},
)
