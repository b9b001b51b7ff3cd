//! The text of an invitation, and the exchange between a newcomer and an inviter.

use data_encoding::BASE32_NOPAD;
use futures_lite::future::zip;
use proptest::collection::vec;
use proptest::prelude::*;
use starling::protocol::access::{AccessList, Grant};
use starling::protocol::rng::seeded_cases;
use starling::transport::authority::cluster_ca::{generate_key, id_of_key};
use starling::transport::invitation::{
    ALPN, Application, BadInvitation, Invitation, Inviter, JoinError, Welcome, holds_invitation,
};

use super::raw::RawEndpoint;
use super::*;

/// Made with a secret of ones, a fingerprint of twos, port 7399 and the host 192.0.2.1.
fn sample() -> String {
    text_of(&[&[1; 16][..], &[2; 16], &7_399_u16.to_be_bytes(), &[4, 192, 0, 2, 1]].concat())
}

/// Encodes any bytes as an invitation with a valid checksum.
fn text_of(payload: &[u8]) -> String {
    let bytes = [payload, &blake3::hash(payload).as_bytes()[..3]].concat();
    format!("starling1-{}", BASE32_NOPAD.encode(&bytes).to_lowercase())
}

/// The same invitation with some bytes of its payload replaced.
fn edited(invitation: &Invitation, at: usize, new: &[u8]) -> Invitation {
    let mut bytes = BASE32_NOPAD.decode(invitation.text()[10..].to_uppercase().as_bytes()).unwrap();
    bytes[at..at + new.len()].copy_from_slice(new);
    text_of(&bytes[..bytes.len() - 3]).parse().unwrap()
}

#[test]
fn text_is_short_and_survives_copying() {
    let text = sample();
    let invitation: Invitation = text.parse().unwrap();
    assert_eq!((invitation.text(), text.len()), (text.clone(), 78));
    assert_eq!(Vec::from_iter(invitation.addresses()), ["192.0.2.1:7399".parse().unwrap()]);
    assert!(
        holds_invitation(&text) && !holds_invitation(&format!("{invitation:?} {}", BadInvitation::Missing))
    );
    for copied in [
        text.to_uppercase(),
        format!("\u{feff}“{text}”\r\n"),
        format!("{}\n  {}", &text[..40], &text[40..]),
        format!("starling node --data cluster --invite {text}\n\nEvery peer is an admin"),
        format!("STARLING_INVITE={text} starling node\n"),
        String::from_iter(text.chars().flat_map(|c| [c, '\0'])),
    ] {
        assert_eq!(copied.parse(), Ok(invitation.clone()), "{copied:?}");
    }
}

#[test]
fn every_truncation_and_typo_is_detected() {
    let text = sample();
    for at in 10..text.len() {
        assert_eq!(text[..at].parse::<Invitation>(), Err(BadInvitation::Corrupt));
        for typo in "abcdefghijklmnopqrstuvwxyz0123456789".chars().filter(|c| !text[at..].starts_with(*c)) {
            let mistyped = format!("{}{typo}{}", &text[..at], &text[at + 1..]);
            assert_eq!(mistyped.parse::<Invitation>(), Err(BadInvitation::Corrupt), "{mistyped}");
        }
    }
    assert_eq!(text[1..].parse::<Invitation>(), Err(BadInvitation::Missing));
}

proptest! {
    #![proptest_config(seeded_cases(2_048))]

    #[test]
    fn any_text_is_refused_without_a_panic(text in "\\PC{0,20}(starling1-)?[a-z2-7 é-]{0,200}") {
        prop_assert!(text.parse::<Invitation>().is_err());
    }

    #[test]
    fn payload_with_a_valid_checksum_is_refused_or_written_back_unchanged(
        head in vec(any::<u8>(), 32..36),
        hosts in vec((prop_oneof![Just(4_u8), Just(16), 0..20_u8], any::<[u8; 20]>()), 0..6),
    ) {
        let hosts = hosts.iter().flat_map(|(length, bytes)| [&[*length], &bytes[..usize::from(*length)]].concat());
        let text = text_of(&Vec::from_iter(head.into_iter().chain(hosts)));
        if let Ok(invitation) = text.parse::<Invitation>() {
            prop_assert_eq!(invitation.text(), text);
        }
    }
}

fn inviter() -> Inviter {
    Inviter::bind(vec![Ipv4Addr::LOCALHOST.into()], 0).unwrap()
}

async fn apply(invitation: Invitation, key: &str) -> Result<Welcome, JoinError> {
    let application = Application { default_name: "wish".into(), ..Application::default() };
    invitation.connect().await?.apply(key, application).await
}

/// Applies with this key, while the inviter offers this name.
async fn exchange(inviter: &mut Inviter, key: &str, name: &str) -> Result<Welcome, JoinError> {
    let applying = apply(inviter.invitation().clone(), key);
    let answering = async {
        let applicant = inviter.next().await;
        let (ca, grant) = (AUTHORITY.certificate_pem().into(), Grant::peer(applicant.key, name));
        let welcome = Welcome {
            ca,
            grant,
            peers: AccessList::default(),
            seeds: Vec::new(),
            given: Vec::new(),
            is_member: false,
        };
        let _ = inviter.answer(&applicant, || Ok(welcome));
    };
    zip(applying, answering).await.0
}

#[test]
fn invitation_works_for_one_key_and_wrong_secrets_do_not_use_it_up() {
    run(async {
        let (mut inviter, key, other_key) = (inviter(), generate_key().unwrap(), generate_key().unwrap());
        for guess in 0..20 {
            let refused = apply(edited(inviter.invitation(), 0, &[guess; 16]), &other_key).await.unwrap_err();
            assert!(refused.to_string().contains("secret is wrong"), "{refused}");
        }
        let welcome = exchange(&mut inviter, &key, "n2").await.unwrap();
        assert_eq!(welcome.grant, Grant::peer(id_of_key(&key).unwrap(), "n2"));
        let refused = exchange(&mut inviter, &other_key, "n3").await.unwrap_err();
        assert!(refused.to_string().contains("n2 has already used this invitation"), "{refused}");
        assert_eq!(exchange(&mut inviter, &key, "n3").await.unwrap(), welcome);
    });
}

#[test]
fn mock_inviter_with_a_members_certificate_never_gets_the_secret() {
    run(async {
        let mock = RawEndpoint::server(&AUTHORITY.issue_node("c", "n1").unwrap(), ALPN);
        let invitation = edited(inviter().invitation(), 32, &mock.address().port().to_be_bytes());
        // Only a connection can send the secret.
        let error = invitation.connect().await.err().unwrap().to_string();
        assert!(error.contains("its key does not match this invitation"), "{error}");
    });
}
