//! Property test in which the application and the broker send arbitrary frames in arbitrary order.

use proptest::prelude::*;
use warren_amqp::{
    BasicProperties, Table, ToClient, ToServer, access, basic, channel, confirm, connection,
    exchange, queue, tx,
};
use warren_sidecar_protocol::Settings;

use super::script::{Script, encode_content, exclusive_queue};

#[derive(Debug, Clone)]
enum Step {
    /// The application sends the method with this index on a channel.
    Application(u16, usize),
    /// The broker sends the method with this index on a channel.
    Broker(u16, usize),
    /// The application sends bytes that may be invalid.
    ApplicationBytes(Vec<u8>),
    BrokerBytes(Vec<u8>),
    Disconnect,
    Connect,
    Wait(u64),
    BufferFull(bool),
    DeliveriesFull(bool),
    Turn,
    Leave,
}

fn application_methods() -> Vec<ToServer<'static>> {
    let close = channel::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    };
    let publish = basic::Publish {
        exchange: "",
        routing_key: b"q",
        mandatory: true,
        immediate: false,
    };
    let consume = basic::Consume {
        queue: "",
        consumer_tag: "a",
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: true,
        arguments: Table::EMPTY,
    };
    let ack = basic::Ack {
        delivery_tag: 1,
        multiple: true,
    };
    let delete = queue::Delete {
        queue: "",
        if_unused: false,
        if_empty: false,
        no_wait: false,
    };
    vec![
        ToServer::ChannelOpen(channel::Open { out_of_band: "x" }),
        ToServer::ChannelClose(close),
        ToServer::ChannelCloseOk(channel::CloseOk),
        ToServer::BasicPublish(publish),
        ToServer::BasicPublish(publish),
        ToServer::BasicConsume(consume),
        ToServer::BasicAck(ack),
        ToServer::QueueDelete(delete),
        ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
        ToServer::TxSelect(tx::Select),
        ToServer::TxCommit(tx::Commit),
        ToServer::QueueDeclare(exclusive_queue("")),
        ToServer::QueueDeclare(exclusive_queue("mine")),
        ToServer::BasicGet(basic::Get {
            queue: "",
            no_ack: false,
        }),
        ToServer::ExchangeDelete(exchange::Delete {
            exchange: "e",
            if_unused: false,
            no_wait: true,
        }),
        ToServer::ConnectionCloseOk(connection::CloseOk),
    ]
}

fn broker_methods() -> Vec<ToClient<'static>> {
    let close = |reply_code| channel::Close {
        reply_code,
        reply_text: "CODE - reason",
        class_id: 0,
        method_id: 0,
    };
    let deliver = basic::Deliver {
        consumer_tag: "a",
        delivery_tag: 1,
        redelivered: false,
        exchange: "",
        routing_key: b"q",
    };
    let declared = queue::DeclareOk {
        queue: "amq.gen-x",
        message_count: 0,
        consumer_count: 0,
    };
    let ack = |delivery_tag, multiple| basic::Ack {
        delivery_tag,
        multiple,
    };
    vec![
        ToClient::ChannelOpenOk(channel::OpenOk),
        ToClient::ChannelOpenOk(channel::OpenOk),
        ToClient::ChannelClose(close(404)),
        ToClient::ChannelClose(close(405)),
        ToClient::ChannelCloseOk(channel::CloseOk),
        ToClient::BasicAck(ack(1, false)),
        ToClient::BasicAck(ack(2, true)),
        ToClient::BasicDeliver(deliver),
        ToClient::BasicGetOk(basic::GetOk {
            delivery_tag: u64::MAX,
            redelivered: false,
            exchange: "",
            routing_key: b"q",
            message_count: 0,
        }),
        ToClient::BasicCancel(basic::Cancel {
            consumer_tag: "a",
            no_wait: true,
        }),
        ToClient::BasicConsumeOk(basic::ConsumeOk { consumer_tag: "a" }),
        ToClient::QueueDeclareOk(declared),
        ToClient::QueueDeleteOk(queue::DeleteOk { message_count: 0 }),
        ToClient::ConfirmSelectOk(confirm::SelectOk),
        ToClient::TxSelectOk(tx::SelectOk),
        ToClient::AccessRequestOk(access::RequestOk { ticket: 1 }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..40);
    let application = application_methods().len();
    let broker = broker_methods().len();
    prop_oneof![
        30 => (1..4_u16, 0..application).prop_map(|(channel, method)| Step::Application(channel, method)),
        30 => (1..4_u16, 0..broker).prop_map(|(channel, method)| Step::Broker(channel, method)),
        1 => bytes().prop_map(Step::ApplicationBytes),
        1 => bytes().prop_map(Step::BrokerBytes),
        2 => Just(Step::Disconnect),
        4 => Just(Step::Connect),
        2 => (0..40_000_u64).prop_map(Step::Wait),
        2 => any::<bool>().prop_map(Step::BufferFull),
        2 => any::<bool>().prop_map(Step::DeliveriesFull),
        2 => Just(Step::Turn),
        1 => Just(Step::Leave),
    ]
}

/// Returns the frames of a method, with a body if it has one.
fn frames(encode: impl FnOnce(&mut Vec<u8>), has_content: bool, channel: u16) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes);
    if has_content {
        encode_content(channel, b"body", &BasicProperties::default(), &mut bytes);
    }
    bytes
}

impl Script {
    fn run(&mut self, step: Step) {
        let now = self.now;
        let out = &mut self.output;
        match step {
            Step::Application(channel, index) => {
                let method = application_methods()[index];
                let has_content = matches!(method, ToServer::BasicPublish(_));
                let bytes = frames(|out| method.encode(channel, out), has_content, channel);
                self.connection.read_application(&bytes, now, out);
            }
            Step::Broker(channel, index) => {
                let method = broker_methods()[index];
                let has_content =
                    matches!(method, ToClient::BasicDeliver(_) | ToClient::BasicGetOk(_));
                let bytes = frames(|out| method.encode(channel, out), has_content, channel);
                self.connection.read_broker(&bytes, now, out);
            }
            Step::ApplicationBytes(bytes) => _ = self.connection.read_application(&bytes, now, out),
            Step::BrokerBytes(bytes) => _ = self.connection.read_broker(&bytes, now, out),
            Step::Disconnect => self.disconnect(),
            Step::Connect => {
                if self.connection.needs_broker() {
                    self.disconnect();
                    self.connect();
                }
            }
            Step::Wait(millis) => self.wait(millis),
            Step::BufferFull(is_full) => self.connection.set_buffer_full(is_full, out),
            Step::DeliveriesFull(is_full) => self.connection.set_deliveries_full(is_full),
            Step::Turn => self.connection.begin_turn(self.now),
            Step::Leave => self.connection.application_left(out),
        }
        if self.output.close_broker.is_some() {
            self.disconnect();
        }
        self.output.application.clear();
        self.output.broker.clear();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]

    #[test]
    fn arbitrary_frames_do_not_panic_and_all_memory_is_returned(
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut script = Script::with_channel(Settings::default());
        steps.into_iter().for_each(|step| script.run(step));
        script.refuse();
        prop_assert_eq!(script.connection.buffered(), 0);
    }
}
