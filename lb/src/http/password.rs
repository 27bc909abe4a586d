//! Checks user names and passwords against `htpasswd` lines.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use data_encoding::BASE64;
use dunlin_model::is_costly_password;
use dunlin_model::limit::network;
use md5::{Digest as _, Md5};
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// How long a correct password is cached. bcrypt takes a tenth of a second by design, and a browser sends the password
/// with every image of a page.
const REMEMBERED: Duration = Duration::from_secs(300);

/// Limit of remembered correct passwords, stored as keyed hashes.
const MAX_REMEMBERED: usize = 10_000;

/// Most concurrent password checks. Unknown clients can send any number of wrong passwords and must not get the whole
/// CPU.
const CHECKS: usize = 2;

/// Most pending password checks per route, and per client among them. A browser requests all images of a page at once,
/// but with the same password, which counts once.
const WAITING: usize = 16;
const OF_CLIENT: usize = 4;

/// Too many passwords wait to be checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Busy;

/// A running or queued check. It is dropped when no request needs its result.
type Check = Weak<OnceCell<bool>>;

/// A route's pending password checks, each with its client.
#[derive(Debug, Default)]
pub(super) struct Queue(Mutex<BTreeMap<[u8; 32], (IpAddr, Check)>>);

impl Queue {
    /// Returns the check for a password. Requests with the same password share one check.
    fn join(&self, proof: [u8; 32], client: IpAddr) -> Result<Arc<OnceCell<bool>>, Busy> {
        let client = network(client);
        let mut checks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(check) = checks.get(&proof).and_then(|(_, check)| check.upgrade()) {
            return Ok(check);
        }
        checks.retain(|_, (_, check)| check.strong_count() > 0);
        let own = checks.values().filter(|(from, _)| *from == client).count();
        if own >= OF_CLIENT || checks.len() >= WAITING {
            return Err(Busy);
        }
        let check = Arc::new(OnceCell::new());
        checks.insert(proof, (client, Arc::downgrade(&check)));
        Ok(check)
    }
}

/// Checks passwords, and caches the correct ones for a while.
pub(super) struct Passwords {
    key: [u8; 32],
    right: Mutex<BTreeMap<[u8; 32], Instant>>,
    checks: Arc<Semaphore>,
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passwords(..)")
    }
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            key: rand::random(),
            right: Mutex::default(),
            checks: Arc::new(Semaphore::new(CHECKS)),
        }
    }
}

impl Passwords {
    /// The user's name, if the `Authorization` header holds valid credentials of one of `users`.
    pub(super) async fn user(
        &self,
        (users, queue): (&[String], &Queue),
        header: &[u8],
        client: IpAddr,
    ) -> Result<Option<String>, Busy> {
        let Some((given, name, hash)) = claimed(users, header) else {
            return Ok(None);
        };
        let proof = self.proof(&given, &hash);
        if self.is_remembered(&proof) {
            return Ok(Some(name));
        }
        let check = queue.join(proof, client)?;
        let right = check.get_or_init(|| self.check(given, hash)).await;
        if *right {
            self.remember(proof);
        }
        Ok(right.then_some(name))
    }

    async fn check(&self, given: String, hash: String) -> bool {
        let Ok(turn) = Arc::clone(&self.checks).acquire_owned().await else {
            return false;
        };
        let checked = spawn_blocking(move || {
            // The check continues if its client disconnects, so it holds its permit until it ends.
            let _turn = turn;
            let (_, password) = given.split_once(':').unwrap_or_default();
            is_right(password, &hash)
        });
        checked.await.unwrap_or(false)
    }

    fn proof(&self, given: &str, hash: &str) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&(given.len() as u64).to_le_bytes());
        hasher.update(given.as_bytes());
        hasher.update(hash.as_bytes());
        *hasher.finalize().as_bytes()
    }

    fn is_remembered(&self, proof: &[u8; 32]) -> bool {
        let right = self.right.lock().unwrap_or_else(PoisonError::into_inner);
        right.get(proof).is_some_and(|at| at.elapsed() < REMEMBERED)
    }

    fn remember(&self, proof: [u8; 32]) {
        let mut right = self.right.lock().unwrap_or_else(PoisonError::into_inner);
        if right.len() >= MAX_REMEMBERED {
            right.retain(|_, at| at.elapsed() < REMEMBERED);
        }
        if right.len() < MAX_REMEMBERED {
            right.insert(proof, Instant::now());
        }
    }
}

/// Returns `name:password` from the header, the name alone, and that user's stored hash.
fn claimed(users: &[String], header: &[u8]) -> Option<(String, String, String)> {
    let text = header.strip_prefix(b"Basic ")?;
    let given = String::from_utf8(BASE64.decode(text).ok()?).ok()?;
    let (name, _) = given.split_once(':')?;
    let mut lines = users.iter().filter_map(|line| line.split_once(':'));
    let (_, hash) = lines.find(|(user, _)| *user == name)?;
    let (name, hash) = (name.to_owned(), hash.to_owned());
    Some((given, name, hash))
}

fn is_right(password: &str, hash: &str) -> bool {
    if is_costly_password(hash) {
        return false;
    }
    match hash
        .strip_prefix("$apr1$")
        .and_then(|rest| rest.split_once('$'))
    {
        Some((salt, digest)) => apr1(password, salt) == digest,
        None => bcrypt::verify(password, hash).unwrap_or(false),
    }
}

/// Apache's form of MD5, which `htpasswd` writes by default.
fn apr1(password: &str, salt: &str) -> String {
    let (password, salt) = (password.as_bytes(), salt.as_bytes());
    let md5 = |parts: &[&[u8]]| -> [u8; 16] {
        let mut hasher = Md5::new();
        parts.iter().for_each(|part| hasher.update(part));
        hasher.finalize().into()
    };
    let inner = md5(&[password, salt, password]);
    let mut first = [password, b"$apr1$", salt].concat();
    first.extend(inner.iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        let byte = if bits & 1 == 1 { 0 } else { password[0] };
        first.push(byte);
        bits >>= 1;
    }
    let mut last = md5(&[&first]);
    for round in 0..1_000 {
        let mut parts: Vec<&[u8]> = Vec::with_capacity(4);
        let odd = round & 1 == 1;
        parts.push(if odd { password } else { &last });
        if round % 3 != 0 {
            parts.push(salt);
        }
        if round % 7 != 0 {
            parts.push(password);
        }
        parts.push(if odd { &last } else { password });
        last = md5(&parts);
    }
    written(&last)
}

/// Encodes the digest in the alphabet and byte order of `crypt`.
fn written(digest: &[u8; 16]) -> String {
    const LETTERS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const ORDER: [[usize; 3]; 5] = [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]];
    let mut text = String::with_capacity(22);
    let mut push = |mut value: u32, count: usize| {
        for _ in 0..count {
            text.push(char::from(LETTERS[(value & 0x3f) as usize]));
            value >>= 6;
        }
    };
    for [a, b, c] in ORDER {
        let of = |index: usize| u32::from(digest[index]);
        push(of(a) << 16 | of(b) << 8 | of(c), 4);
    }
    push(u32::from(digest[11]), 2);
    text
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// As `openssl passwd -apr1` and `htpasswd -nbB` write them.
    const APR1: &str = "ada:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/";

    fn basic(text: &str) -> Vec<u8> {
        format!("Basic {}", BASE64.encode(text.as_bytes())).into_bytes()
    }

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn only_the_right_password_is_let_in() {
        let bcrypt = format!("bob:{}", bcrypt::hash("secret", 4).unwrap());
        let costly = "eve:$2y$31$bvIG6Nmid91Mu9RcmmWZfO5HJIMCT8riNW0hEp8f6/FuA2/mHZFpe".to_owned();
        let users = [APR1.to_owned(), bcrypt, costly];
        let (passwords, queue) = (Passwords::default(), Queue::default());
        let user = async |users: &[String], header: &[u8]| {
            let user = passwords.user((users, &queue), header, CLIENT).await;
            user.unwrap()
        };
        for _again in 0..2 {
            let ada = user(&users, &basic("ada:test")).await;
            assert_eq!(ada.as_deref(), Some("ada"));
            let bob = user(&users, &basic("bob:secret")).await;
            assert_eq!(bob.as_deref(), Some("bob"));
        }
        for wrong in [
            "ada:tesT", "ada:", "bob:test", "eve:test", "joe:test", "ada",
        ] {
            assert_eq!(user(&users, &basic(wrong)).await, None, "{wrong}");
        }
        assert_eq!(user(&users, b"Bearer x").await, None);
        // After a password change, the cached password is no longer accepted.
        let changed = [format!("ada:{}", bcrypt::hash("new", 4).unwrap())];
        assert_eq!(user(&changed, &basic("ada:test")).await, None);
    }

    // docs/operate/security.md: costly passwords
    #[test]
    fn one_client_leaves_room_for_others() {
        let queue = Queue::default();
        let client = |number: u8| IpAddr::from([10, 0, 0, number]);
        let join = |password: u8, from| queue.join([password; 32], client(from));
        let mut held: Vec<_> = (0..4).map(|password| join(password, 1).unwrap()).collect();
        assert_eq!(join(4, 1).unwrap_err(), Busy);
        let same = join(0, 1).unwrap();
        assert!(Arc::ptr_eq(&same, &held[0]), "it is checked once");
        held.extend((4..16).map(|password| join(password, password).unwrap()));
        assert_eq!(join(16, 16).unwrap_err(), Busy);
        held.pop();
        assert!(join(16, 16).is_ok());
    }
}
