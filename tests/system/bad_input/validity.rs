//! Certificates that are outside their validity period or were issued by an expired CA.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};
use starling::transport::{ConnectError, Endpoint, EndpointOptions, Protocol};
use time::{Duration, OffsetDateTime};

use super::*;
use crate::program::free_address;

const DAY: i64 = 86_400;

/// Start and end, in seconds from now.
type ValidityPeriod = (i64, i64);

const VALID: ValidityPeriod = (-DAY, 100 * DAY);

fn params(name: &str, (begin, end): ValidityPeriod) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = OffsetDateTime::now_utc() + Duration::seconds(begin);
    params.not_after = OffsetDateTime::now_utc() + Duration::seconds(end);
    params
}

/// A CA like Starling's own, but with an arbitrary validity period.
struct TimedAuthority {
    pem: String,
    key: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TimedAuthority {
    fn new(name: &str, span: ValidityPeriod) -> TimedAuthority {
        let mut params = params(name, span);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        TimedAuthority { pem, key: key.serialize_pem(), issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate and key: for a node of cluster `prod` if the name starts with `n`, and for an
    /// admin otherwise.
    fn issue(&self, name: &str, span: ValidityPeriod) -> (String, String) {
        let mut params = params(name, span);
        let node = name.starts_with('n');
        let uri = if node {
            format!("starling://node/prod/{name}")
        } else {
            format!("starling://client/admin/{name}")
        };
        params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            params.subject_alt_names.push(SanType::DnsName("node.starling.internal".try_into().unwrap()));
        }
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }
}

/// Writes three files with these contents, and returns the flags for them.
fn flags(place: &Place, ca: &str, (cert, key): &(String, String)) -> Vec<String> {
    let write = |name: &str, text: &str| place.write(name, text.as_bytes());
    let files = [write("ca.pem", ca), write("own.pem", cert), write("own.key", key)];
    let [ca, cert, key] = files;
    vec!["--ca".into(), ca, "--cert".into(), cert, "--key".into(), key]
}

fn node_flags(place: &Place, address: &str, ca: &str, own: &(String, String)) -> Vec<String> {
    let data = place.text("data");
    let rest = ["--data", &data, "--name", "n1", "--cluster", "prod", "--listen", address];
    flags(place, ca, own).into_iter().chain(rest.map(str::to_owned)).collect()
}

#[test]
fn validity_errors_name_the_times_and_the_expired_part() {
    let (good, ended, early) = (
        TimedAuthority::new("a", VALID),
        TimedAuthority::new("b", (-9 * DAY, -60)),
        TimedAuthority::new("c", (2 * DAY, 9 * DAY)),
    );
    for (authority, own, words, not) in [
        (
            &good,
            (2 * DAY, 9 * DAY),
            ["the certificate is not valid yet: it is valid from", "clock"],
            "starling cert",
        ),
        (
            &good,
            (-9 * DAY, -60),
            ["the certificate has expired: it was valid until", "`starling cert`"],
            "not valid yet",
        ),
        (&ended, VALID, ["the CA has expired: it was valid until", "a new CA"], "the certificate has"),
        (&early, VALID, ["the CA is not valid yet: it is valid from", "clock"], "expired"),
    ] {
        let place = Place::new();
        let node = node_flags(&place, "127.0.0.1:0", &authority.pem, &authority.issue("n1", own));
        let client = flags(&place, &authority.pem, &authority.issue("me", own));
        for (command, flags) in [(&["node"][..], node), (&["get", "k"], client)] {
            let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
            let ran = place.run(&[command, &flags].concat()).failed(1, words[0]);
            assert!(ran.err.contains(words[1]) && !ran.err.contains(not), "{ran:#?}");
        }
        assert!(!place.path("data").exists());
    }
    // Such a CA cannot issue certificates either.
    for (authority, words) in [(ended, "has expired"), (early, "not valid yet")] {
        let place = Place::new();
        let dir = place.path("authority");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("ca.pem"), authority.pem).unwrap();
        std::fs::write(dir.join("ca.key"), authority.key).unwrap();
        let issue = ["cert", "client", "--name", "me", "--out", &place.text("out"), "--authority"];
        place.run(&[&issue[..], &[dir.to_str().unwrap()]].concat()).failed(1, words);
        assert!(!place.path("out").exists());
    }
}

#[test]
fn node_warns_before_its_certificate_expires() {
    let authority = TimedAuthority::new("a", VALID);
    let place = Place::new();
    let address = free_address().to_string();
    let near = (-100 * DAY, 5 * DAY + 3_600);
    let arguments = node_flags(&place, &address, &authority.pem, &authority.issue("n1", near));
    let node = place.node(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    wait_for_log(&node, "the certificate expires in 5 days");
    let mut status = ["status", "--json", "--connect", &address].map(str::to_owned).to_vec();
    status.extend(flags(&place, &authority.pem, &authority.issue("me", VALID)));
    let status: Vec<&str> = status.iter().map(String::as_str).collect();
    eventually("status reports the days until expiry", || {
        place.run(&status).out.contains(r#""certificate_days_left":5"#)
    });
}

#[test]
fn expired_certificate_keeps_open_links_but_blocks_new_links() {
    /// Long enough to open all links. The test then waits for it to expire.
    const SOON: ValidityPeriod = (-DAY, 10);
    let (valid_authority, expiring_authority) =
        (TimedAuthority::new("lasting", VALID), TimedAuthority::new("ending", SOON));
    // All sides trust both CAs, as during a CA rotation.
    let both = format!("{}{}", valid_authority.pem, expiring_authority.pem);
    let credentials = |(cert, key): (String, String)| Credentials::from_pem(&both, &cert, &key).unwrap();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let node = |own| Endpoint::bind(any, &credentials(own), EndpointOptions::default()).unwrap();
    let client = |own| Endpoint::bind(any, &credentials(own), EndpointOptions::dialling_only()).unwrap();

    let (good_node, ending_node) =
        (node(valid_authority.issue("n1", VALID)), node(valid_authority.issue("n2", SOON)));
    let good_client = client(valid_authority.issue("me", VALID));
    let (ending_client, orphan) =
        (client(valid_authority.issue("old", SOON)), client(expiring_authority.issue("orphan", VALID)));
    let dial = |from: &Endpoint, to: &Endpoint| {
        block_on(from.connect(to.local_address(), Protocol::Client)).map(|link| (link, block_on(to.accept())))
    };
    let pairs = [(&good_client, &ending_node), (&ending_client, &good_node), (&orphan, &good_node)];
    let mut open = pairs.map(|(from, to)| dial(from, to).unwrap());

    let assert_refused = pairs.map(|(from, to)| {
        let mut refusal = None;
        eventually("the expired certificate is refused", || {
            refusal = dial(from, to).err();
            refusal.is_some()
        });
        refusal.unwrap()
    });
    let [theirs, ours, authority] = assert_refused.each_ref().map(ToString::to_string);
    assert!(matches!(assert_refused[0], ConnectError::TheirCertificate { .. }), "{theirs}");
    assert!(theirs.contains("has expired: it was valid until"), "{theirs}");
    assert!(matches!(assert_refused[1], ConnectError::OurCertificate { .. }), "{ours}");
    assert!(ours.contains("the certificate has expired: it was valid until"), "{ours}");
    assert!(matches!(assert_refused[2], ConnectError::OurCertificate { .. }), "{authority}");
    assert!(authority.contains("the CA has expired: it was valid until"), "{authority}");
    assert!(dial(&good_client, &good_node).is_ok());

    for (link, accepted) in &mut open {
        link.sender.push(|out| out.extend_from_slice(b"still here")).unwrap();
        let mut frames = Vec::new();
        block_on(accepted.as_mut().unwrap().receiver.next_batch(&mut frames)).unwrap();
        assert_eq!(frames[0].as_ref(), b"still here");
    }
}
