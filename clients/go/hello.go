package redlock

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// skipHello makes go-redis log in with AUTH alone, for which it has no option. HELLO would be relayed, and locks must
// not depend on the upstream.
type skipHello struct{}

func (skipHello) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error {
		if command.Name() == "hello" {
			return noHello{}
		}
		return next(ctx, command)
	}
}

func (skipHello) DialHook(next redis.DialHook) redis.DialHook { return next }

func (skipHello) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// noHello passes for the error reply of a server that lacks the command.
type noHello struct{}

func (noHello) Error() string { return "ERR unknown command 'HELLO'" }

func (noHello) RedisError() {}
