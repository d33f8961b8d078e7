// These tests run against the proxies in PROXIES. tests/conformance covers the faults.
package redlock_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"math"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redlock-proxy.invalid/redlock"
)

func connect(t *testing.T) *redlock.Client {
	t.Parallel()
	return connectTo(t, strings.Split(os.Getenv("PROXIES"), ",")...)
}

func connectTo(t *testing.T, urls ...string) *redlock.Client {
	client, err := redlock.New(urls...)
	expect(t, err, nil)
	t.Cleanup(func() { client.Close() })
	return client
}

func expect(t *testing.T, err, wanted error) {
	t.Helper()
	if !errors.Is(err, wanted) {
		t.Fatalf("got %v, want %v", err, wanted)
	}
}

func nothing(*redlock.Term) error { return nil }

func TestLockOutlivesItsTTL(t *testing.T) {
	client := connect(t)
	both := redlock.Lock{Keys: []string{"go:a", "go:b"}, TTL: 3 * time.Second}
	expect(t, client.Hold(context.Background(), both, func(term *redlock.Term) error {
		brief, cancel := context.WithTimeout(term, 50*time.Millisecond)
		defer cancel()
		expect(t, client.Hold(brief, both, nothing), context.DeadlineExceeded)
		expect(t, client.Hold(term, redlock.Lock{Keys: both.Keys[1:], Wait: 4 * time.Second}, nothing), redlock.ErrNotAcquired)
		return term.Err()
	}), nil)
	expect(t, client.Hold(context.Background(), redlock.Lock{Keys: both.Keys, Wait: redlock.NoWait}, nothing), nil)
}

func TestModes(t *testing.T) {
	client := connect(t)
	for _, lock := range []redlock.Lock{{Shared: true}, {Permits: 2}} {
		lock.Keys, lock.Wait = []string{"go:mode"}, redlock.NoWait
		expect(t, client.Hold(context.Background(), lock, func(term *redlock.Term) error { return client.Hold(term, lock, nothing) }), nil)
	}
	if client.Hold(context.Background(), redlock.Lock{}, nothing) == nil {
		t.Fatal("a lock without keys was granted")
	}
}

func detached(t *testing.T, client *redlock.Client, lock redlock.Lock) string {
	t.Helper()
	term, err := client.Acquire(t.Context(), lock)
	expect(t, err, nil)
	token, err := term.Detach()
	expect(t, err, nil)
	return token
}

func TestNegativeLimitIsRejected(t *testing.T) {
	client := connect(t)
	token := detached(t, client, redlock.Lock{Keys: []string{"go:negative"}})
	lock := redlock.Lock{Keys: []string{"go:negative"}, Wait: redlock.NoWait, HoldAtMost: -time.Second}
	_, resumed := client.Resume(t.Context(), lock, token)
	for _, err := range []error{resumed, client.Hold(t.Context(), lock, nothing)} {
		if !strings.Contains(fmt.Sprint(err), "HoldAtMost") {
			t.Fatalf("got %v", err)
		}
	}
}

func TestAnyWhitespaceMayPrecedeTheFence(t *testing.T) {
	client, lock := connect(t), redlock.Lock{Keys: []string{"go:forms"}, Fence: true}
	token := detached(t, client, lock)
	for _, space := range []string{" ", "\t", " \r\n "} {
		term, err := client.Resume(t.Context(), lock, strings.ReplaceAll(token, "\n", space))
		expect(t, err, nil)
		if again, err := term.Detach(); again != token {
			t.Fatalf("%q has become %q: %v", token, again, err)
		}
	}
}

func TestRefusedResumeDoesNotGiveItsTTLToSomeKeys(t *testing.T) {
	client := connect(t)
	token := detached(t, client, redlock.Lock{Keys: []string{"go:some"}, TTL: time.Minute})
	_, err := client.Resume(t.Context(), redlock.Lock{Keys: []string{"go:some", "go:rest"}, TTL: time.Hour}, token)
	expect(t, err, redlock.ErrLost)

	options, err := redis.ParseURL(strings.Split(os.Getenv("PROXIES"), ",")[0] + "?protocol=2")
	expect(t, err, nil)
	operator := redis.NewClient(options)
	defer operator.Close()
	fields, err := operator.Do(t.Context(), "RINSPECT", "go:some").Slice()
	expect(t, err, nil)
	if ttl := fields[slices.Index(fields, "ttl")+1].(int64); ttl > time.Minute.Milliseconds() {
		t.Fatalf("the ttl is %d ms", ttl)
	}
}

func TestFollowersSeeEachLeader(t *testing.T) {
	client := connect(t)
	next, stop := iter.Pull2(client.Observe(context.Background(), "go:leader"))
	defer stop()
	var fence int64
	for _, value := range []string{"host:1#a", "host:2"} {
		expect(t, client.Campaign(context.Background(), "go:leader", value, 0, func(term *redlock.Term) error {
			leader, err, _ := next()
			if leader != value || term.Fence <= fence {
				t.Errorf("%q leads with %d after %d", leader, term.Fence, fence)
			}
			fence = term.Fence
			return err
		}), nil)
	}
}

func TestLossCancelsTheWork(t *testing.T) {
	client := connect(t)
	expect(t, client.Hold(context.Background(), redlock.Lock{Keys: []string{"go:lost"}, TTL: 2 * time.Second}, func(term *redlock.Term) error {
		client.Close()
		<-term.Done()
		return nil
	}), redlock.ErrLost)
}

func TestAcquireOutlivesItsContext(t *testing.T) {
	client, lock := connect(t), redlock.Lock{Keys: []string{"go:apart"}, Wait: redlock.NoWait}
	ctx, cancel := context.WithCancel(context.Background())
	term, err := client.Acquire(ctx, lock)
	expect(t, err, nil)
	cancel()
	expect(t, term.Err(), nil)
	expect(t, client.Hold(term, lock, nothing), redlock.ErrNotAcquired)
	if leader, err := client.Leader(term, "go:apart"); err != nil || !strings.HasPrefix(term.Owner, leader+"#") {
		t.Fatalf("%q leads: %v", leader, err)
	}
	expect(t, errors.Join(term.Release(), term.Release()), nil)
	expect(t, context.Cause(term), redlock.ErrLost)
	if leader, err := client.Leader(context.Background(), "go:apart"); leader != "" || err != nil || term.Held() {
		t.Fatalf("%q leads after the release: %v", leader, err)
	}
}

func TestCancelledWorkStillHoldsItsLock(t *testing.T) {
	client := connect(t)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	expect(t, client.Hold(ctx, redlock.Lock{Keys: []string{"go:drain"}, TTL: 3 * time.Second}, func(term *redlock.Term) error {
		cancel()
		time.Sleep(3 * time.Second)
		if !term.Held() {
			t.Error("the lock has ended")
		}
		return term.Err()
	}), context.Canceled)
}

func expectBare(t *testing.T, err, wanted error) {
	t.Helper()
	if err != wanted {
		t.Errorf("got %T %q, want exactly %q", err, err, wanted)
	}
}

func TestErrorsWithoutACauseAreBare(t *testing.T) {
	client, ctx := connect(t), context.Background()
	options, err := redis.ParseURL(os.Getenv("PROXIES"))
	expect(t, err, nil)
	operator := redis.NewClient(options)
	defer operator.Close()
	lock := redlock.Lock{Keys: []string{"go:bare"}, TTL: 9 * time.Second}
	expectBare(t, client.Hold(ctx, lock, func(term *redlock.Term) error {
		expect(t, operator.Do(ctx, "RLOCK", "go:bare", 60_000, "OWNER", term.Owner, "TAKEOVER", "WAIT", 2_000).Err(), nil)
		<-term.Done()
		expectBare(t, context.Cause(term), redlock.ErrLost)
		if !term.Broken() {
			t.Error("the term does not show that it was broken")
		}
		return nil
	}), redlock.ErrLost)
	client.Close()
	_, err = client.Leader(ctx, "go:bare")
	expectBare(t, err, redis.ErrClosed)
}

// The first wait ends with a shutdown, and the second with the context.
func TestAWaitThatHasMovedEndsWithTheBareError(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var waits atomic.Int32
	serve := func(socket net.Conn) {
		for buffer := make([]byte, 4096); ; {
			switch count, err := socket.Read(buffer); {
			case err != nil:
				return
			case !bytes.Contains(buffer[:count], []byte("RLOCK")):
				socket.Write([]byte("-ERR unknown command\r\n"))
			case !bytes.Contains(buffer[:count], []byte("WAIT")):
				socket.Write([]byte("*-1\r\n"))
			case waits.Add(1) == 1:
				socket.Write([]byte("-ERR the proxy is shutting down\r\n"))
			default:
				cancel()
			}
		}
	}
	client := redlock.NewWithOptions(mockProxy(serve))
	defer client.Close()
	expectBare(t, client.Hold(ctx, redlock.Lock{Keys: []string{"go:moved"}}, nothing), context.Canceled)
}

// The first renewal fails, and the second gets its null while the third is in flight.
func TestALossIsReportedWhileALaterRenewalIsInFlight(t *testing.T) {
	t.Parallel()
	var renewals atomic.Int32
	hasThird := make(chan struct{})
	serve := func(socket net.Conn) {
		for buffer := make([]byte, 4096); ; {
			switch count, err := socket.Read(buffer); {
			case err != nil:
				return
			case bytes.Contains(buffer[:count], []byte("RLOCK")):
				socket.Write([]byte("*2\r\n$5\r\ntoken\r\n:20000\r\n"))
			case !bytes.Contains(buffer[:count], []byte("REXTEND")):
				socket.Write([]byte("-ERR unknown command\r\n"))
			default:
				switch renewals.Add(1) {
				case 1:
					socket.Write([]byte("-NOQUORUM busy\r\n"))
				case 2:
					<-hasThird
					socket.Write([]byte("$-1\r\n"))
				case 3:
					close(hasThird)
				}
			}
		}
	}
	client := redlock.NewWithOptions(mockProxy(serve), mockProxy(serve))
	defer client.Close()
	lock := redlock.Lock{Keys: []string{"go:news"}, TTL: 40 * time.Second}
	term, err := client.Acquire(context.Background(), lock)
	expect(t, err, nil)

	done := term.Done()
	<-hasThird
	// An attempt is awaited for a tenth of the ttl.
	select {
	case <-done:
		expectBare(t, context.Cause(term), redlock.ErrLost)
	case <-time.After(lock.TTL / 12):
		t.Error("the loss waits for the third renewal")
	}
}

// mockProxy returns the options for a proxy whose connections serve answers.
func mockProxy(serve func(net.Conn)) *redis.Options {
	dial := func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go serve(far)
		return near, nil
	}
	return &redis.Options{Dialer: dial, DisableIdentity: true}
}

// faulty starts tests/conformance/faulty.py. It returns its URL, and a function that lets the replies pass.
func faulty(t *testing.T, fault, word string) (url string, resume func()) {
	relay := exec.Command("bin/python", "faulty.py", fault, word)
	input, inputErr := relay.StdinPipe()
	output, outputErr := relay.StdoutPipe()
	expect(t, errors.Join(inputErr, outputErr, relay.Start()), nil)
	t.Cleanup(func() { expect(t, errors.Join(input.Close(), relay.Wait()), nil) })
	_, err := fmt.Fscanln(output, &url)
	expect(t, err, nil)
	return url, func() { fmt.Fprintln(input) }
}

func expectFree(t *testing.T, client *redlock.Client, key string) {
	t.Helper()
	expect(t, client.Hold(context.Background(), redlock.Lock{Keys: []string{key}, Wait: 20 * time.Second}, nothing), nil)
}

func TestAWaitEndsWhileTheProxyIsSilentAndLeavesNoLock(t *testing.T) {
	client, taken := connect(t), []string{"go:taken"}
	term, err := client.Acquire(context.Background(), redlock.Lock{Keys: taken, Wait: math.MaxInt64})
	expect(t, err, nil)
	defer term.Release()
	for word, keys := range map[string][]string{"RLOCK": {"go:silent"}, "WAIT": taken} {
		url, resume := faulty(t, "hold", word)
		longer, end := context.WithCancelCause(context.Background())
		go func() { end(client.Hold(longer, redlock.Lock{Keys: taken, Wait: 8 * time.Second}, nothing)) }()
		err := connectTo(t, url).Hold(longer, redlock.Lock{Keys: keys, TTL: time.Minute, Wait: time.Second}, nothing)
		expect(t, longer.Err(), nil)
		expect(t, err, os.ErrDeadlineExceeded)
		resume()
	}
	expectFree(t, client, "go:silent")
}

func TestAShortWaitGetsPastASilentProxy(t *testing.T) {
	client := connect(t)
	for _, shared := range []bool{false, true} {
		url, resume := faulty(t, "hold", "RLOCK")
		lock := redlock.Lock{Keys: []string{"go:past"}, TTL: time.Minute, Wait: time.Millisecond, Shared: shared}
		term, err := connectTo(t, url, os.Getenv("PROXIES")).Acquire(context.Background(), lock)
		expect(t, err, nil)
		resume()
		expect(t, term.Release(), nil)
		expectFree(t, client, "go:past")
	}
}

func TestTheNextCallGetsPastTwoSilentProxies(t *testing.T) {
	t.Parallel()
	url, _ := faulty(t, "hold", "")
	client := connectTo(t, url, url, os.Getenv("PROXIES"))
	lock := redlock.Lock{Keys: []string{"go:third"}, Wait: time.Millisecond, Shared: true}
	expect(t, client.Hold(context.Background(), lock, nothing), os.ErrDeadlineExceeded)
	expect(t, client.Hold(context.Background(), lock, nothing), nil)
}

func TestOneTryEndsAlthoughEveryProxyDrains(t *testing.T) {
	t.Parallel()
	url, _ := faulty(t, "drain", "RLOCK")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err := connectTo(t, url).Hold(ctx, redlock.Lock{Keys: []string{"go:drained"}, Wait: redlock.NoWait}, nothing)
	if ctx.Err() != nil || !strings.Contains(fmt.Sprint(err), "shutting down") {
		t.Errorf("got %v", err)
	}
}

func TestReadersShareAConnectionIfNoOtherCanBeOpened(t *testing.T) {
	t.Parallel()
	url, _ := faulty(t, "refuse", "UNLOCK")
	client, outcomes := connectTo(t, url), make(chan error, 8)
	lock := redlock.Lock{Keys: []string{"go:refused"}, Wait: redlock.NoWait, Shared: true}
	expect(t, client.Hold(context.Background(), lock, nothing), nil)
	for range cap(outcomes) {
		go func() { outcomes <- client.Hold(context.Background(), lock, nothing) }()
	}
	for range cap(outcomes) {
		expect(t, <-outcomes, nil)
	}
}

// It is not parallel, since it replaces the output of the default logger.
func TestABrokenLockIsReported(t *testing.T) {
	client, ctx := connectTo(t, os.Getenv("PROXIES")), context.Background()
	options, err := redis.ParseURL(os.Getenv("PROXIES"))
	expect(t, err, nil)
	operator := redis.NewClient(options)
	defer operator.Close()
	for _, keys := range [][]string{{"go:broken"}, {"go:broken:a", "go:broken:b"}} {
		term, err := client.Acquire(ctx, redlock.Lock{Keys: keys, TTL: time.Minute})
		expect(t, err, nil)
		expect(t, operator.Do(ctx, "RLOCK", keys[0], 60_000, "OWNER", term.Owner, "TAKEOVER", "WAIT", 2_000).Err(), nil)

		var output strings.Builder
		log.SetOutput(&output)
		err = term.Release()
		log.SetOutput(os.Stderr)
		if err != nil || !term.Broken() || !strings.Contains(output.String(), keys[0]) {
			t.Errorf("error: %v, broken: %v, log: %q", err, term.Broken(), output.String())
		}
	}
}

func TestTheOtherKeysOfALostLockAreReleased(t *testing.T) {
	client, ctx := connect(t), context.Background()
	options, err := redis.ParseURL(os.Getenv("PROXIES"))
	expect(t, err, nil)
	operator := redis.NewClient(options)
	defer operator.Close()
	both := redlock.Lock{Keys: []string{"go:rest:a", "go:rest:b"}, TTL: 15 * time.Second}
	expect(t, client.Hold(ctx, both, func(term *redlock.Term) error {
		expect(t, operator.Do(ctx, "RLOCK", both.Keys[0], 60_000, "OWNER", term.Owner, "TAKEOVER", "WAIT", 2_000).Err(), nil)
		<-term.Done()
		return nil
	}), redlock.ErrLost)
	expect(t, client.Hold(ctx, redlock.Lock{Keys: both.Keys[1:], Wait: 5 * time.Second}, nothing), nil)
}

func TestABadAddressIsExplained(t *testing.T) {
	for address, sign := range map[string]string{
		"":                                      "scheme",
		"proxy-a:6379,proxy-b:6379":             "scheme",
		"rediss://localhost/?ca_file=/missing":  "cannot read ca_file",
		"rediss://localhost/?key_file=/missing": "both cert_file and key_file",
		"rediss://localhost/?ca_file=/dev/null": "no certificate",
		"rediss://localhost/?ca_file=/a+b%20c":  "/a+b c",
	} {
		if _, err := redlock.New(address); !strings.Contains(fmt.Sprint(err), sign) {
			t.Errorf("%q: got %v", address, err)
		}
	}
}

func TestAnOrdinaryOrRepeatedReleaseReportsNoBrokenLock(t *testing.T) {
	direct := connect(t)
	url, _ := faulty(t, "drop", "UNLOCK")
	for _, client := range []*redlock.Client{direct, connectTo(t, url)} {
		term, err := client.Acquire(context.Background(), redlock.Lock{Keys: []string{"go:whole:a", "go:whole:b"}})
		expect(t, err, nil)
		if err := term.Release(); err != nil || term.Broken() {
			t.Errorf("error: %v, broken: %v", err, term.Broken())
		}
	}
}
