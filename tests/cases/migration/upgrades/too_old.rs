//! Nodes of release 0.5.0 and older are refused. The cases stand in for them with the messages by which they are recognised.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::{Context, Result, ensure};
use odradek_proto::Message;
use odradek_proto::admin::{QuorumStatusRequest, QuorumStatusResponse};
use odradek_proto::broker::RegisterBrokerRequest;
use odradek_proto::encoded::BytesCodec;
use odradek_proto::raft::{AnnounceRequest, AppendEntriesRequest, VoteRequest};
use odradek_tests::cluster::Node;
use odradek_tests::real::block_on;
use odradek_tests::{Cli, Spec, ensure_eq, wait_for};
use odradek_wire::frame::{RequestFrame, encode_response};
use odradek_wire::{
    ApiKey, ApiVersionsResponse, DescribeClusterResponse, MessagePart, RawTaggedField, api_versions_entries, own,
};
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

use crate::protocol::transactions::LIMIT;

const REMEDY: &str = "upgrade all nodes to release 0.6.0 first, or stop the whole cluster";
/// The `user-agent` of the nodes of releases 0.1.0 to 0.5.0, and that of release 0.6.0.
const OLD_AGENT: &str = "tonic/0.14.9";
const SUPPORTED_AGENT: &str = "tonic/0.14.11";

fn call(node: &Node, agent: &str, path: &str, message: Vec<u8>) -> Result<Result<bytes::Bytes, Status>> {
    let endpoint = Endpoint::from_shared(format!("http://{}", node.address))?.user_agent(agent)?.timeout(LIMIT);
    block_on(async {
        let mut client = Grpc::new(endpoint.connect().await?);
        client.ready().await?;
        Ok(client.unary(Request::new(message), path.parse()?, BytesCodec).await.map(tonic::Response::into_inner))
    })
}

#[test]
fn a_controller_refuses_old_brokers_and_controllers() {
    Spec::new(1, 1).run(|cluster| {
        let controller = cluster.active_controller()?;
        for (path, message) in [
            ("/odradek.broker.v1.BrokerService/RegisterBroker", RegisterBrokerRequest::default().encode_to_vec()),
            ("/odradek.raft.v1.RaftService/AppendEntries", AppendEntriesRequest::default().encode_to_vec()),
            ("/odradek.raft.v1.RaftService/Vote", VoteRequest::default().encode_to_vec()),
            ("/odradek.raft.v1.MembershipService/Announce", AnnounceRequest::default().encode_to_vec()),
        ] {
            let refusal = call(controller, OLD_AGENT, path, message.clone())?.err().context(path)?;
            ensure!(refusal.code() == Code::FailedPrecondition && refusal.message().contains(REMEDY), "{refusal}");
            // The handler rejects the empty message for reasons of its own.
            let handled = format!("{:?}", call(controller, SUPPORTED_AGENT, path, message)?);
            ensure!(!handled.contains(REMEDY), "{handled}");
        }
        wait_for("the log line", LIMIT, || Ok(controller.log_text().contains("ERROR node.too_old").then_some(())))
    });
}

#[test]
fn admin_api_version_1_has_only_the_status_of_the_quorum() {
    Spec::new(1, 1).run(|cluster| {
        let controller = cluster.active_controller()?;
        let ask = |method, message| {
            call(controller, SUPPORTED_AGENT, &format!("/odradek.admin.v1.AdminService/{method}"), message)
        };
        let status = ask("QuorumStatus", QuorumStatusRequest { local: true }.encode_to_vec())??;
        ensure_eq!(QuorumStatusResponse::decode(status)?.leader_id, controller.id);
        ensure_eq!(ask("ListTopics", Vec::new())?.err().map(|status| status.code()), Some(Code::Unimplemented));
        Ok(())
    });
}

/// Like a broker of release 0.5.0, names its controllers and ignores the tags of later releases.
fn serve_as_old_broker(mut stream: TcpStream) -> Result<()> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame)?;
        let RequestFrame { api_key, api_version, correlation_id, .. } = RequestFrame::parse(frame.into())?;
        let parts = if api_key == ApiKey::ApiVersions {
            let apis = [(ApiKey::ApiVersions, 0..=4), (ApiKey::Metadata, 0..=12), (ApiKey::DescribeCluster, 0..=2)];
            let response = ApiVersionsResponse { api_keys: api_versions_entries(apis), ..Default::default() };
            encode_response(api_key, api_version, correlation_id, &response)?
        } else {
            ensure_eq!(api_key, ApiKey::DescribeCluster);
            let unknown_tagged_fields = vec![RawTaggedField { tag: own::CONTROLLER_ADDRESSES, data: "\n".into() }];
            let response = DescribeClusterResponse { unknown_tagged_fields, ..Default::default() };
            encode_response(api_key, api_version, correlation_id, &response)?
        };
        for part in parts {
            if let MessagePart::Bytes(bytes) = part {
                stream.write_all(&bytes)?;
            }
        }
    }
}

#[test]
fn the_command_line_refuses_an_old_broker() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let cli = Cli::bootstrap(&listener.local_addr()?.to_string());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(|| serve_as_old_broker(stream));
        }
    });
    [
        "topic create orders",
        "acl grant alice --operation read --topic orders",
        "config set topic/orders retention.ms=1d",
    ]
    .into_iter()
    .try_for_each(|line| cli.says(line, 1, REMEDY))
}
