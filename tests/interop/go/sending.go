package main

import (
	"bytes"
	"fmt"
	"os"
	"time"

	"github.com/segmentio/kafka-go"
)

// For tests/cases/clients/differences.rs, which describes what this does and prints.
func sendLines(c client, topic, file string) {
	text, err := os.ReadFile(file)
	ok(err, "read %s", file)
	producer := c.sender(topic)
	if s, is := producer.(*segmentioSender); is {
		// This is also the timeout of a Metadata request, which request_percentage delays by up to a second.
		s.w.Transport = &kafka.Transport{MetadataTTL: 3 * time.Second}
	}
	for line := range bytes.SplitSeq(text, []byte("\n")) {
		values := bytes.Split(line, []byte(" "))
		outcomes := make(chan error, len(values))
		for _, value := range values {
			producer.send(0, value, func(_ int64, err error) { outcomes <- err })
		}
		for range values {
			if err := <-outcomes; err != nil {
				fmt.Println("FAILED", err)
			} else {
				fmt.Println("ACKED")
			}
		}
	}
	producer.close()
}
