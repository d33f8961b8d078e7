// For net/http, whose requests are cancelled when their clients leave.
package main

import (
	"log"
	"net/http"
	"os"
	"strconv"
	"time"

	"redlock-proxy.invalid/redlock"
)

func increment(term *redlock.Term) error {
	text, err := os.ReadFile("http.count")
	if err != nil {
		return err
	}
	before, _ := strconv.Atoi(string(text))
	time.Sleep(2 * time.Millisecond)
	// The request may be cancelled by now.
	if !term.Held() {
		log.Fatal("the lock has ended before its work")
	}
	tally, err := os.OpenFile("http.tally", os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer tally.Close()
	if _, err = tally.WriteString("."); err != nil {
		return err
	}
	return os.WriteFile("http.count", []byte(strconv.Itoa(before+1)), 0)
}

func main() {
	locks, err := redlock.New(os.Getenv("PROXIES"))
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/", func(writer http.ResponseWriter, request *http.Request) {
		lock := redlock.Lock{Keys: []string{"http"}, TTL: time.Minute}
		if err := locks.Hold(request.Context(), lock, increment); err != nil {
			http.Error(writer, err.Error(), http.StatusServiceUnavailable)
		}
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
