package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const rereadPoll = 100 * time.Millisecond

// A consumer of one partition's committed records.
type rereader struct {
	poll   func() []string
	commit func()
	// Seeks to offset 0.
	rewind func()
}

// For tests/cases/clients/rereading.rs, which describes what this does and prints.
func reread(client, bootstrap, topic, group, goFile string) {
	open := map[string]func([]string, string, string) rereader{
		"franz-go": franzRereader,
		"sarama":   saramaRereader,
		"kafka-go": segmentioRereader,
	}[client]
	check(open != nil, "there is no client %s", client)
	consumer := open(strings.Split(bootstrap, ","), topic, group)
	hasReadLast := func() (hasLast bool) {
		for _, value := range consumer.poll() {
			fmt.Println("READ", value)
			hasLast = hasLast || value == "last"
		}
		return hasLast
	}

	for !hasReadLast() {
	}
	consumer.commit()
	fmt.Println("WAITING")
	for _, err := os.Stat(goFile); err != nil; _, err = os.Stat(goFile) {
		hasReadLast()
	}
	consumer.rewind()
	for !hasReadLast() {
	}
	consumer.commit()
}

func franzRereader(brokers []string, topic, group string) rereader {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic),
		kgo.DisableAutoCommit(), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(rereadPoll))
	ok(err, "a client")
	return rereader{
		poll: func() (values []string) {
			ctx, cancel := context.WithTimeout(context.Background(), rereadPoll)
			defer cancel()
			fetches := client.PollFetches(ctx)
			if err := fetches.Err(); !errors.Is(err, context.DeadlineExceeded) {
				ok(err, "poll")
			}
			fetches.EachRecord(func(record *kgo.Record) { values = append(values, string(record.Value)) })
			return values
		},
		commit: func() { ok(client.CommitUncommittedOffsets(context.Background()), "commit") },
		rewind: func() { client.SetOffsets(map[string]map[int32]kgo.EpochOffset{topic: {0: {Epoch: -1}}}) },
	}
}

func saramaRereader(brokers []string, topic, group string) rereader {
	config := sarama.NewConfig()
	config.Version = sarama.V3_6_0_0
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.Return.Errors = true
	client, err := sarama.NewClient(brokers, config)
	ok(err, "a client")
	consumer, err := sarama.NewConsumerFromClient(client)
	ok(err, "a consumer")
	offsets, err := sarama.NewOffsetManagerFromClient(group, client)
	ok(err, "an offset manager")
	position, err := offsets.ManagePartition(topic, 0)
	ok(err, "the offset")
	partition, err := consumer.ConsumePartition(topic, 0, 0)
	ok(err, "the partition")
	return rereader{
		poll: func() []string {
			select {
			case message := <-partition.Messages():
				position.MarkOffset(message.Offset+1, "")
				return []string{string(message.Value)}
			case err := <-partition.Errors():
				panic(err)
			case <-time.After(rereadPoll):
				return nil
			}
		},
		commit: offsets.Commit,
		rewind: func() {
			position.ResetOffset(0, "")
			offsets.Commit()
			ok(partition.Close(), "close")
			partition, err = consumer.ConsumePartition(topic, 0, 0)
			ok(err, "the partition")
		},
	}
}

// kafka-go seeks only outside a group.
func segmentioRereader(brokers []string, topic, _ string) rereader {
	// MaxWait is also the timeout of a fetch, and must leave room for the pauses of request_percentage.
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: brokers, Topic: topic, IsolationLevel: kafka.ReadCommitted, MaxWait: 5 * time.Second,
	})
	return rereader{
		poll: func() []string {
			found, isFound := (&segmentioReader{reader}).next(rereadPoll)
			// It knows nothing of transactions, and also returns their markers, whose keys begin with a version of 0.
			if !isFound || strings.HasPrefix(string(found.key), "\x00") || string(found.value) == "aborted" {
				return nil
			}
			return []string{string(found.value)}
		},
		commit: func() {},
		rewind: func() { ok(reader.SetOffset(0), "seek") },
	}
}
