//! The command line's commands on records and their rates, typed into a shell. The stories that need none of Odradek's own
//! additions also run on Apache Kafka.

mod completion;
mod copying;
mod decoding;
mod deleting;
mod files;
mod finding;
mod following;
pub mod operator;
mod placing;
mod producing;
mod rates;

use anyhow::Context;
use odradek_tests::Spec;
use odradek_tests::cluster::Permit;
use odradek_tests::kafka::{KafkaNode, KafkaTools};

use self::operator::Operator;

fn on_odradek(story: impl FnOnce(&Operator) -> anyhow::Result<()>) {
    let spec = Spec::new(1, 3).set("group.initial.rebalance.delay.ms", 0);
    spec.run(|cluster| story(&Operator::new(cluster.bootstrap())?));
}

macro_rules! stories {
    ($($module:ident::$story:ident,)*) => {
        $(
            #[test]
            fn $story() {
                on_odradek($module::$story);
            }
        )*

        #[test]
        #[ignore = "long: Apache Kafka"]
        fn the_same_on_apache_kafka() -> anyhow::Result<()> {
            let Some(tools) = KafkaTools::new() else { return Ok(()) };
            let _permit = Permit::take();
            let properties = [("transaction.state.log.num.partitions", "1"), ("log.retention.ms", "-1")];
            let kafka = KafkaNode::start(&tools, &properties)?;
            let operator = Operator::new(&kafka.bootstrap)?;
            $($module::$story(&operator).context(stringify!($story))?;)*
            rates::offsets_and_log_sizes_give_an_estimate(&operator)
        }
    };
}

stories! {
    producing::json_keeps_its_text,
    producing::separators_have_escapes_and_are_required,
    producing::habits_of_other_producers_work,
    producing::files_of_other_tools_are_read,
    producing::unasked_effects_are_named,
    files::other_encodings_are_converted_or_refused,
    files::lines_may_end_with_a_carriage_return,
    files::millions_of_cells_need_little_memory,
    placing::writers_follow_the_partitioner_of_a_topic,
    placing::an_import_says_when_its_partitions_do_not_fit,
    deleting::a_deletion_has_a_preview_and_refuses_the_future,
    finding::a_key_is_found_in_a_topic_that_has_grown,
    finding::only_committed_transactions_are_read,
    finding::every_form_of_a_time_means_that_time,
    finding::a_wrong_clock_hides_no_record,
    finding::filters_and_tails_find_records,
    finding::mistakes_name_the_flag_to_use,
    following::added_partitions_are_read_and_written,
    following::a_group_continues_where_it_stopped,
    following::a_member_shares_partitions_with_other_clients,
    following::a_member_joins_a_group_of_the_newer_protocol,
    following::a_follower_ends_at_its_bound_or_with_its_topic,
    copying::a_copy_has_keys_headers_and_times,
    copying::a_copy_keeps_the_codec,
    decoding::several_topics_are_read_together,
    decoding::integers_are_encoded_and_decoded,
    completion::names_come_from_the_cluster,
}
