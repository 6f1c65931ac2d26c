// The JVM's end of the channel to a Node.js process. channel.ts describes the messages.
//
// Invariant: a message is written in one piece, whichever thread writes it.
package quorate;

import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

public class Channel {
  private final DataInputStream input;
  private final DataOutputStream output;

  public Channel(InputStream input, OutputStream output) {
    this.input = new DataInputStream(new BufferedInputStream(input, 65536));
    this.output = new DataOutputStream(new BufferedOutputStream(output, 65536));
  }

  /** Returns the fields of the next request, as byte arrays. */
  public List read() throws IOException {
    int remaining = Integer.reverseBytes(input.readInt());
    input.readShort();
    List fields = new ArrayList();
    while (remaining > 0) {
      byte[] field = new byte[input.readInt()];
      input.readFully(field);
      fields.add(field);
      remaining -= 4 + field.length;
    }
    return fields;
  }

  /** Writes a message. A value that is not a byte array is written as text. */
  public synchronized void write(String kind, List values) throws IOException {
    List fields = new ArrayList();
    fields.add(bytes(kind));
    for (Object value : values) fields.add(bytes(value));
    int length = 0;
    for (Object field : fields) length += 4 + ((byte[]) field).length;
    output.writeInt(Integer.reverseBytes(length));
    output.writeShort(0);
    for (Object field : fields) {
      output.writeInt(((byte[]) field).length);
      output.write((byte[]) field);
    }
    output.flush();
  }

  /** Answers a request that has failed, and logs the stack of an unexpected error. */
  public void writeError(Throwable error) throws IOException {
    boolean isMissing = error instanceof FileNotFoundException;
    if (!isMissing) error.printStackTrace();
    write(isMissing ? "missing" : "error", listOf(error.toString()));
  }

  public static List listOf(Object... values) {
    return Arrays.asList(values);
  }

  public static String text(List fields, int index) {
    return new String((byte[]) fields.get(index), StandardCharsets.UTF_8);
  }

  public static int integer(List fields, int index) {
    return Integer.parseInt(text(fields, index));
  }

  private static byte[] bytes(Object value) {
    return value instanceof byte[] ? (byte[]) value : value.toString().getBytes(StandardCharsets.UTF_8);
  }
}
