// A producer with sarama 1.38.1 that prints its delivery reports. tests/cases/clients/old_clients.rs describes the output.
//
//	go-old BOOTSTRAP TOPIC NAME idempotent|acks1 END_FILE   produces until END_FILE exists
//	go-old BOOTSTRAP TOPIC GROUP consume END_FILE           consumes and commits until END_FILE exists
//	go-old BOOTSTRAP TOPIC NAME traced END_FILE             produces three records with sarama 1.45 and an interceptor
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/Shopify/sarama"
)

const recordInterval = 2 * time.Millisecond

func main() {
	if len(os.Args) != 6 {
		log.Fatal("usage: go-old BOOTSTRAP TOPIC NAME idempotent|acks1|consume|traced END_FILE")
	}
	brokers, topic, name, mode, endFile := strings.Split(os.Args[1], ","), os.Args[2], os.Args[3], os.Args[4], os.Args[5]
	config := sarama.NewConfig()
	config.ClientID = name
	config.Version = sarama.V2_8_0_0
	running := until(endFile)
	var err error
	switch mode {
	case "idempotent":
		config.Producer.Idempotent = true
		config.Producer.RequiredAcks = sarama.WaitForAll
		config.Net.MaxOpenRequests = 1
		err = produce(running, brokers, topic, config)
	case "acks1":
		err = produce(running, brokers, topic, config)
	case "traced":
		err = produceTraced(brokers, topic)
	case "consume":
		err = consume(running, brokers, topic, config)
	default:
		err = fmt.Errorf("unknown mode %q", mode)
	}
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("DONE")
}

// until returns a context that ends when the file exists.
func until(file string) context.Context {
	running, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		for {
			if _, err := os.Stat(file); err == nil {
				return
			}
			time.Sleep(50 * time.Millisecond)
		}
	}()
	return running
}

func produce(running context.Context, brokers []string, topic string, config *sarama.Config) error {
	config.Producer.Return.Successes = true
	producer, err := sarama.NewAsyncProducer(brokers, config)
	if err != nil {
		return err
	}
	var reports sync.WaitGroup
	reports.Go(func() {
		for message := range producer.Successes() {
			fmt.Println("ACKED", message.Value)
		}
	})
	reports.Go(func() {
		for failure := range producer.Errors() {
			fmt.Println("FAILED", failure.Msg.Value, failure.Err)
		}
	})
	for number := 0; running.Err() == nil; number++ {
		value := sarama.StringEncoder(fmt.Sprintf("%s:%d", config.ClientID, number))
		producer.Input() <- &sarama.ProducerMessage{Topic: topic, Value: value}
		time.Sleep(recordInterval)
	}
	producer.AsyncClose()
	reports.Wait()
	return nil
}

// consume commits with OffsetCommit 1, unless OFFSETS_RETENTION has a duration such as 168h.
func consume(running context.Context, brokers []string, topic string, config *sarama.Config) error {
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	if retention := os.Getenv("OFFSETS_RETENTION"); retention != "" {
		var err error
		if config.Consumer.Offsets.Retention, err = time.ParseDuration(retention); err != nil {
			return err
		}
	}
	group, err := sarama.NewConsumerGroup(brokers, config.ClientID, config)
	if err != nil {
		return err
	}
	defer group.Close()
	for running.Err() == nil {
		if err := group.Consume(running, []string{topic}, recordPrinter{}); err != nil && running.Err() == nil {
			return err
		}
	}
	return nil
}

type recordPrinter struct{}

func (recordPrinter) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (recordPrinter) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (recordPrinter) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		fmt.Println("READ", string(message.Value))
		session.MarkMessage(message, "")
	}
	return nil
}
