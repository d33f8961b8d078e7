package report

import (
	"bufio"
	"os"
	"os/exec"
	"strings"
	"testing"

	"redlock-proxy.invalid/redlock"
)

type proxy struct {
	dev     *exec.Cmd
	address string
}

// startProxy starts a proxy and a client, which end with the test.
func startProxy(t *testing.T) (*proxy, *redlock.Client) {
	p := &proxy{dev: exec.Command("redlock-proxy", "dev", "--listen", "127.0.0.1:0")}
	p.dev.Stderr = os.Stderr
	output, err := p.dev.StdoutPipe()
	must(t, err)
	must(t, p.dev.Start())
	t.Cleanup(p.stop)

	for lines := bufio.NewScanner(output); p.address == "" && lines.Scan(); {
		if address, ok := strings.CutPrefix(lines.Text(), "  listening "); ok {
			p.address = strings.TrimSpace(address)
		}
	}
	locks, err := redlock.New(p.address)
	must(t, err)
	t.Cleanup(func() { locks.Close() })
	return p, locks
}

func (p *proxy) breakLock(key string) error {
	return exec.Command("redlock-proxy", "break", "--yes", "--via", p.address, key).Run()
}

func (p *proxy) stop() {
	p.dev.Process.Signal(os.Interrupt)
	p.dev.Wait()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
