// This program drives either etcd or redlock-proxy with the same workers, so that only the lock service and its client
// differ. SERVICE is `etcd`, `proxy` or `unfenced-proxy`, and PORTS lists the service's ports on 127.0.0.1.
//
// It answers `drive` as the drivers in tests/peers do, and these requests:
//
//	gap MILLISECONDS PREFIX   one worker locks in a loop; replies with the longest time without a grant, in microseconds
//	leader                    etcd only; replies with the port of the leader
//	lead                      etcd only; makes the first member the leader, and replies as to `leader`
//
// In two more, each client uses one port, in rotation. The replies are JSON arrays:
//
//	race CLIENTS COUNT PREFIX        the outcome of each race for a free lock
//	queue CLIENTS MILLISECONDS KEY   each turn of clients that wait for one lock
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

// ttl is the lifetime of a lock whose holder has died.
const ttl = 30 * time.Second

// A service is a client of a lock service, shared by all workers.
type service interface {
	version() (string, error)
	// newLocker returns one worker's handle.
	newLocker() (locker, error)
}

// A locker takes locks that queue fairly and come with a fencing token.
type locker interface {
	lock(ctx context.Context, key string) (fence int64, unlock func() error, err error)
	// tryLock does not wait, and leaves the lock to expire.
	tryLock(key string) (won bool, err error)
	close()
}

func main() {
	var addresses []string
	for port := range strings.FieldsSeq(os.Getenv("PORTS")) {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	name := os.Getenv("SERVICE")
	connect, ok := map[string]func([]string) (service, error){
		"etcd":           connectEtcd,
		"proxy":          proxy{fenced: true}.connect,
		"unfenced-proxy": proxy{}.connect,
	}[name]
	if !ok || len(addresses) == 0 {
		log.Fatal("set SERVICE to etcd, proxy or unfenced-proxy, and PORTS to its ports")
	}
	s, err := connect(addresses)
	if err != nil {
		log.Fatal(err)
	}
	version, err := s.version()
	if err != nil {
		log.Fatal(err)
	}
	each := make(sites, len(addresses))
	for i := range each {
		if each[i], err = connect(addresses[i : i+1]); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println("ready", name, version)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		reply, err := answer(s, each, strings.Fields(lines.Text()))
		if err != nil {
			fmt.Println("error", strings.ReplaceAll(err.Error(), "\n", "; "))
		} else {
			fmt.Println(reply)
		}
	}
}

func answer(s service, each sites, words []string) (any, error) {
	number := func(at int) int { n, _ := strconv.Atoi(words[at]); return n }
	milliseconds := func(at int) time.Duration { return time.Duration(number(at)) * time.Millisecond }
	cluster, isEtcd := s.(*etcd)
	switch {
	case len(words) == 5 && words[0] == "drive" && number(2) > 0 && number(3) > 0:
		switch words[1] {
		case "distinct":
			return drive(s, number(2), milliseconds(3), func(i int) string { return words[4] + strconv.Itoa(i) })
		case "contended":
			return drive(s, number(2), milliseconds(3), func(int) string { return words[4] })
		}
	case len(words) == 3 && words[0] == "gap" && number(1) > 0:
		return longestGap(s, milliseconds(1), words[2])
	case len(words) == 1 && words[0] == "leader" && isEtcd:
		return cluster.leaderPort()
	case len(words) == 1 && words[0] == "lead" && isEtcd:
		return cluster.moveLeader(each)
	case len(words) == 4 && words[0] == "race" && min(number(1), number(2)) > 0:
		return each.measure(number(1), func(l []locker) any { return races(l, number(2), words[3]) })
	case len(words) == 4 && words[0] == "queue" && min(number(1), number(2)) > 0:
		return each.measure(number(1), func(l []locker) any { return queue(l, milliseconds(2), words[3]) })
	}
	return nil, fmt.Errorf("unknown command")
}
