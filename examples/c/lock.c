#include "lock.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

static _Thread_local char error[256];

static int64_t now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

// Returns the reply, or null with the reason in `error`.
static redisReply *checked(redisContext *redis, redisReply *reply) {
  if (reply == NULL) {
    snprintf(error, sizeof error, "%s", redis->errstr);
  } else if (reply->type == REDIS_REPLY_ERROR) {
    snprintf(error, sizeof error, "%s", reply->str);
    freeReplyObject(reply);
    reply = NULL;
  }
  return reply;
}

// Count the validity from before the request, since the reply's time in transit is unknown.

LockResult lock_take(Lock *lock, redisContext *redis, const char *key, int ttl_ms) {
  int64_t asked = now_ms();
  redisReply *reply = checked(redis, redisCommand(redis, "RLOCK %s %d", key, ttl_ms));
  if (reply == NULL) return LOCK_ERROR;
  LockResult result = reply->type == REDIS_REPLY_ARRAY ? LOCK_OK : LOCK_NO;
  if (result == LOCK_OK) {
    lock->redis = redis;
    lock->key = key;
    lock->ttl_ms = ttl_ms;
    snprintf(lock->token, sizeof lock->token, "%s", reply->element[0]->str);
    lock->end_ms = asked + reply->element[1]->integer;
  }
  freeReplyObject(reply);
  return result;
}

static int64_t left_ms(const Lock *lock) {
  return lock->end_ms - now_ms();
}

LockResult lock_is_good_for(Lock *lock, int64_t ms) {
  if (left_ms(lock) >= ms) return LOCK_OK;
  int64_t asked = now_ms();
  // WITHIN must be the remaining validity, and a success counts only before that ends.
  int within = lock->end_ms > asked ? (int)(lock->end_ms - asked) : 0;
  redisReply *reply = checked(
      lock->redis, redisCommand(lock->redis, "REXTEND %s %s %d WITHIN %d", lock->key, lock->token, lock->ttl_ms, within));
  if (reply == NULL) return LOCK_ERROR;
  int is_late = within > 0 && left_ms(lock) <= 0;
  lock->end_ms = reply->type == REDIS_REPLY_INTEGER && !is_late ? asked + reply->integer : 0;
  freeReplyObject(reply);
  return left_ms(lock) >= ms ? LOCK_OK : LOCK_NO;
}

LockResult lock_release(Lock *lock) {
  redisReply *reply = checked(lock->redis, redisCommand(lock->redis, "RUNLOCK %s %s", lock->key, lock->token));
  if (reply == NULL) return LOCK_ERROR;
  LockResult result = reply->integer == 1 ? LOCK_OK : LOCK_NO;
  freeReplyObject(reply);
  return result;
}

const char *lock_error(void) {
  return error;
}
