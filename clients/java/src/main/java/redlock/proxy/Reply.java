package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.List;

/** The elements of an array reply, or else the reply alone, and when its request was sent. */
record Reply(List<Object> values, long sentAt) {
  boolean isNull() {
    return values.isEmpty() || values.get(0) == null;
  }

  /** Whether RINSPECT has found no quorum, which it reports without an error. */
  boolean isUnknown() {
    return "unknown".equals(field("state"));
  }

  /** Returns the token of a grant. */
  String token() {
    return (String) values.get(0);
  }

  long number(int index) {
    return (Long) values.get(index);
  }

  /** Returns the end of the validity at {@code index}. The reply's transit time is unknown. */
  long validUntil(int index) {
    return sentAt + MILLISECONDS.toNanos(number(index));
  }

  /** Returns a value of a map, or null. */
  Object field(String name) {
    for (int index = 0; index + 1 < values.size(); index += 2) {
      if (name.equals(values.get(index))) {
        return values.get(index + 1);
      }
    }
    return null;
  }
}
