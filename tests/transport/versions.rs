//! Protocol version negotiation.

use starling::protocol::wire::envelope::ProtocolVersion;

use super::*;

#[test]
fn links_negotiate_the_newest_common_version() {
    run(async {
        let up_to = |newest_version| EndpointOptions { newest_version, ..EndpointOptions::default() };
        let (old, new) = (ProtocolVersion::V1, ProtocolVersion::V2);
        for (dialling, accepting, agreed) in
            [(old, old, old), (old, new, old), (new, old, old), (new, new, new)]
        {
            let (a, b) = (node_with("n1", up_to(dialling)), node_with("n2", up_to(accepting)));
            for protocol in [Protocol::Peer, Protocol::Client] {
                let (dialled, accepted) = connect_pair(&a, &b, protocol).await;
                assert_eq!((dialled.protocol(), accepted.protocol()), (protocol, protocol));
                let versions = (dialled.sender.version(), accepted.sender.version());
                assert_eq!(versions, (agreed, agreed), "{dialling:?} dials {accepting:?}");
            }
        }
    });
}
