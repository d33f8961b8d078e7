package redlock.proxy;

import java.util.List;

/** The keys of one command, and its owner or token. */
record Claim(List<String> keys, String holder) {
  static Claim none() {
    return new Claim(List.of(), "");
  }
}
