// What a Go application does with a cluster, with each of three clients: franz-go, sarama and segmentio's kafka-go.
//
//	interop CLIENT roundtrip BOOTSTRAP     every codec, headers, times, a tombstone, seeks of every kind
//	interop CLIENT groups BOOTSTRAP        members join and leave under every balancer of the client, commit and resume
//	interop CLIENT admin BOOTSTRAP         the client's administration, its errors included
//	interop CLIENT survive BOOTSTRAP FILE  produces with acks=all and consumes in a group; prints STARTED when both run
//	                                       and `ACKED n` as it goes on; ends when FILE is there, and compares
//	interop franz-go exactly-once BOOTSTRAP
//	                                       copies by transactional sessions; prints `BROKER kill ID` and `BROKER start ID`
//	                                       for whoever runs it to do so
//	interop franz-go|sarama transactions BOOTSTRAP TOPIC NAME FILE
//	                                       commits and aborts transactions until FILE is there, and prints DONE
//	interop CLIENT reread BOOTSTRAP TOPIC GROUP FILE
//	                                       reads the topic, and again when FILE is there
//	interop CLIENT send BOOTSTRAP TOPIC FILE
//	                                       produces each line of FILE, and prints its outcome
//	interop kafka-go pooled BOOTSTRAP TOPIC
//	                                       runs the transactions of several workers on one pool of connections
//	interop franz-go share-worker BOOTSTRAP
//	                                       works in a share group until it is killed
//	interop franz-go|sarama secured PLAN   logs in with each login of a JSON file, and produces and consumes
//	interop franz-go kerberos BOOTSTRAP TOPIC USER KEYTAB
//	                                       logs in by GSSAPI in the realm of KRB5_CONFIG, and produces and consumes
//	interop franz-go|sarama every-admin-call BOOTSTRAP PASSWORD TOPIC
//	                                       calls every admin function once, as `admin` on a single broker with SASL/PLAIN;
//	                                       TOPIC has one partition with three records
//	interop franz-go registry URLS         makes each call to an empty schema registry
//
// Each prints OK at its end. Whatever does not hold panics with what was seen.
package main

import (
	"fmt"
	"os"
	"runtime/debug"
	"time"
)

// For whatever is waited for.
const limit = 60 * time.Second

func main() {
	debug.SetTraceback("all")
	if len(os.Args) < 4 {
		fmt.Fprintln(os.Stderr, "interop CLIENT roundtrip|groups|admin|survive|exactly-once BOOTSTRAP [FILE]")
		os.Exit(2)
	}
	name, scenario, bootstrap := os.Args[1], os.Args[2], os.Args[3]
	if scenario == "secured" {
		secured(name, os.Args[3])
		fmt.Println("OK")
		return
	}
	if scenario == "transactions" {
		check(len(os.Args) == 7, "transactions needs a topic, a name and a file")
		transactionLoad(name, bootstrap, os.Args[4], os.Args[5], os.Args[6])
		fmt.Println("DONE")
		return
	}
	if scenario == "reread" {
		check(len(os.Args) == 7, "reread needs a topic, a group and a file")
		reread(name, bootstrap, os.Args[4], os.Args[5], os.Args[6])
		fmt.Println("OK")
		return
	}
	if scenario == "pooled" {
		check(len(os.Args) == 5, "pooled needs a topic")
		pooledTransactions(bootstrap, os.Args[4])
		fmt.Println("OK")
		return
	}
	if scenario == "registry" {
		withRegistry(os.Args[3])
		fmt.Println("OK")
		return
	}
	if scenario == "kerberos" {
		check(len(os.Args) == 7, "kerberos needs a topic, a user and a keytab")
		withKerberos(bootstrap, os.Args[4], os.Args[5], os.Args[6])
		fmt.Println("OK")
		return
	}
	if scenario == "every-admin-call" {
		check(len(os.Args) == 6, "every-admin-call needs a password and a topic")
		everyAdminCall(name, bootstrap, os.Args[4], os.Args[5])
		fmt.Println("OK")
		return
	}
	clients := map[string]func(string) client{
		"franz-go":   newFranz,
		"sarama":     newSarama,
		"sarama-2.1": newSaramaOld,
		"kafka-go":   newSegmentio,
	}
	open := clients[name]
	check(open != nil, "there is no client %s", name)
	c := open(bootstrap)
	switch scenario {
	case "roundtrip":
		roundtrip(c, newFranz(bootstrap))
	case "groups":
		groups(c)
	case "admin":
		c.admin()
	case "survive":
		check(len(os.Args) == 5, "survive needs a file")
		survive(c, os.Args[4])
	case "send":
		check(len(os.Args) == 6, "send needs a topic and a file")
		sendLines(c, os.Args[4], os.Args[5])
	case "exactly-once":
		f, able := c.(*franz)
		check(able, "%s has no transactional sessions", name)
		f.exactlyOnce()
	case "share-worker":
		f, able := c.(*franz)
		check(able, "%s has no share consumer", name)
		f.shareWorker()
	default:
		check(false, "there is no scenario %s", scenario)
	}
	fmt.Println("OK")
}

func check(holds bool, format string, arguments ...any) {
	if !holds {
		panic(fmt.Sprintf(format, arguments...))
	}
}

func ok(err error, format string, arguments ...any) {
	check(err == nil, "%s: %v", fmt.Sprintf(format, arguments...), err)
}

// Asks until it holds; what was seen last is told when it never does.
func waitFor(what string, attempt func() (bool, string)) {
	deadline := time.Now().Add(limit)
	for {
		holds, seen := attempt()
		if holds {
			return
		}
		check(time.Now().Before(deadline), "%s: not within %s; last seen: %s", what, limit, seen)
		time.Sleep(10 * time.Millisecond)
	}
}
