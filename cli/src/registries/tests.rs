use super::*;
use dunlin_api::credential_helper::read;

fn logins(json: serde_json::Value) -> DockerLogins {
    serde_json::from_value(json).unwrap()
}

#[tokio::test]
async fn logins_in_the_file_are_found_however_it_names_their_registry() {
    let auth = data_encoding::BASE64.encode(b"ann:pass:word");
    let logins = logins(serde_json::json!({
        "auths": {
            "https://index.docker.io/v1/": { "auth": auth },
            "host:5000": { "auth": "", "identitytoken": "token" },
            "empty.example": {},
        },
        "credsStore": "",
        "psFormat": "unknown words are passed over",
    }));
    let docker = logins.get("docker.io").await.unwrap().unwrap();
    assert_eq!(
        (docker.username.as_str(), docker.password.as_str()),
        ("ann", "pass:word")
    );
    let token = logins.get("host:5000").await.unwrap().unwrap();
    assert_eq!(token.identity_token, "token");
    for none in ["empty.example", "ghcr.io"] {
        assert_eq!(logins.get(none).await, Ok(None), "{none}");
    }
}

#[test]
fn the_answer_of_a_program_is_a_login_a_token_or_nothing() {
    let answer = br#"{"ServerURL":"ghcr.io","Username":"ann","Secret":"word"}"#;
    assert_eq!(read(answer).unwrap().unwrap().username, "ann");
    let answer = br#"{"ServerURL":"x","Username":"<token>","Secret":"word"}"#;
    assert_eq!(read(answer).unwrap().unwrap().identity_token, "word");
    assert_eq!(
        read(b"credentials not found in native keychain\n"),
        Ok(None)
    );
    assert!(read(b"cannot open the keyring").is_err());
}

#[tokio::test]
async fn reports_a_program_that_is_missing_or_a_path() {
    let with = |helper: &str| {
        logins(serde_json::json!({ "auths": {}, "credHelpers": { "ghcr.io": helper } }))
    };
    let missing = with("none-of-this-name").get("ghcr.io").await.unwrap_err();
    assert!(
        missing.contains("docker-credential-none-of-this-name"),
        "{missing}"
    );
    let path = with("../evil").get("ghcr.io").await.unwrap_err();
    assert!(path.contains("names no program"), "{path}");
    assert_eq!(
        with("x").get("docker.io").await,
        Ok(None),
        "it is for another one"
    );
}
