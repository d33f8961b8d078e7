// A lock held through redlock-proxy. Copy lock.h and lock.c into your project; they need only hiredis.
// It does not renew by itself: extend it between steps, each shorter than the ttl.

#ifndef LOCK_H
#define LOCK_H

#include <hiredis/hiredis.h>
#include <stdint.h>

typedef struct {
  redisContext *redis;
  const char *key;
  int ttl_ms;
  char token[41];
  int64_t end_ms;
} Lock;

typedef enum {
  LOCK_OK,
  LOCK_NO,    // another client holds it
  LOCK_ERROR, // unknown: no quorum or no connection; lock_error says which
} LockResult;

LockResult lock_take(Lock *lock, redisContext *redis, const char *key, int ttl_ms);

/// Call before each step that must not run twice, with its maximum duration in milliseconds. Extends the lock if less
/// than that is left. Skip the step unless the result is LOCK_OK.
LockResult lock_is_good_for(Lock *lock, int64_t ms);

/// Returns LOCK_NO if the lock was no longer held.
LockResult lock_release(Lock *lock);

/// Describes the last LOCK_ERROR.
const char *lock_error(void);

#endif
