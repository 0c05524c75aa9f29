package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

const (
	loadRecords    = 3
	loadAbortEvery = 5
	loadPause      = 50 * time.Millisecond
)

// Writes the values in one transaction, and commits or aborts it.
type transact func(number int64, values []string, commits bool) error

// Runs transactions until the file exists, for tests/cases/clients/late_requests.rs. Any error that the client does not retry panics.
func transactionLoad(client, bootstrap, topic, name, endFile string) {
	open := map[string]func([]string, string, string) transact{"franz-go": franzLoad, "sarama": saramaLoad}[client]
	check(open != nil, "%s has no transactions", client)
	run := open(strings.Split(bootstrap, ","), topic, name)
	for number := int64(0); ; number++ {
		if _, err := os.Stat(endFile); err == nil {
			return
		}
		var values []string
		for index := range loadRecords {
			values = append(values, fmt.Sprintf("%d.%d", number, index))
		}
		commits := number%loadAbortEvery != 0
		ok(run(number, values, commits), "a transaction")
		for _, value := range values {
			fmt.Println(map[bool]string{true: "ACKED", false: "ABORTED"}[commits], value)
		}
		time.Sleep(loadPause)
	}
}

func franzLoad(brokers []string, topic, name string) transact {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ClientID(name), kgo.TransactionalID(name),
		// This selects the first transaction protocol, whose requests can be mistaken for late ones.
		kgo.MaxVersions(kversion.V3_9_0()))
	ok(err, "a client")
	return func(_ int64, values []string, commits bool) error {
		ctx := context.Background()
		if err := client.BeginTransaction(); err != nil {
			return err
		}
		var records []*kgo.Record
		for _, value := range values {
			records = append(records, &kgo.Record{Topic: topic, Key: []byte(value), Value: []byte(value)})
		}
		if err := client.ProduceSync(ctx, records...).FirstErr(); err != nil {
			return err
		}
		return client.EndTransaction(ctx, kgo.TransactionEndTry(commits))
	}
}

func saramaLoad(brokers []string, topic, name string) transact {
	config := sarama.NewConfig()
	config.ClientID = name
	config.Version = sarama.V3_6_0_0
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Retry.Max = 100
	config.Producer.Transaction.ID = name
	producer, err := sarama.NewSyncProducer(brokers, config)
	ok(err, "a producer")
	return func(number int64, values []string, commits bool) error {
		if err := producer.BeginTxn(); err != nil {
			return err
		}
		for _, value := range values {
			encoded := sarama.StringEncoder(value)
			if _, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Key: encoded, Value: encoded}); err != nil {
				return err
			}
		}
		offsets := map[string][]*sarama.PartitionOffsetMetadata{topic: {{Partition: 0, Offset: number}}}
		if err := producer.AddOffsetsToTxn(offsets, name); err != nil {
			return err
		}
		if commits {
			return producer.CommitTxn()
		}
		return producer.AbortTxn()
	}
}
