// Answers requests for files with Hadoop's file systems, on the driver and on executors.
//
// Invariant: at most one file is open. It stays open between reads, because reopening it is slow in an object store.
package quorate;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.IOUtils;

public class HadoopFiles {
  private final Configuration configuration;
  private Path openPath;
  private FSDataInputStream open;

  public HadoopFiles(Configuration configuration) {
    this.configuration = configuration;
  }

  /** The first argument of every request is a URL. */
  public List answer(String operation, List request) throws IOException {
    Path path = new Path(Channel.text(request, 1));
    FileSystem files = path.getFileSystem(configuration);
    if (operation.equals("stat")) return describe(new FileStatus[] {files.getFileStatus(path)});
    if (operation.equals("list")) return describe(files.listStatus(path));
    if (operation.equals("read")) {
      long position = Long.parseLong(Channel.text(request, 2));
      return Channel.listOf(new Object[] {read(files, path, position, Channel.integer(request, 3))});
    }
    boolean isDone = true;
    if (operation.equals("create-temporary")) isDone = files.mkdirs(path) && files.deleteOnExit(path);
    else if (operation.equals("rename")) isDone = files.rename(path, new Path(Channel.text(request, 2)));
    else if (operation.equals("remove-empty")) isDone = files.delete(path, false);
    else if (operation.equals("upload")) upload(Channel.text(request, 2), files, path);
    else throw new IllegalArgumentException("Unknown request " + operation);
    if (!isDone) throw new IOException("The file system refused to " + operation + " " + path);
    return Channel.listOf();
  }

  private static List describe(FileStatus[] statuses) {
    List fields = new ArrayList();
    for (FileStatus status : statuses) {
      fields.add(status.getPath().getName());
      fields.add(status.isDirectory() ? "directory" : "file");
      fields.add(String.valueOf(status.getLen()));
      fields.add(String.valueOf(status.getModificationTime()));
    }
    return fields;
  }

  private byte[] read(FileSystem files, Path path, long position, int length) throws IOException {
    if (!path.equals(openPath)) {
      close();
      open = files.open(path);
      openPath = path;
    }
    byte[] bytes = new byte[length];
    if (open.getPos() != position) open.seek(position);
    open.readFully(bytes);
    return bytes;
  }

  private static void upload(String source, FileSystem files, Path target) throws IOException {
    InputStream input = new FileInputStream(source);
    try {
      OutputStream output = files.create(target, false);
      IOUtils.copyBytes(input, output, 65536, true);
    } finally {
      input.close();
    }
  }

  public void close() {
    IOUtils.closeStream(open);
    openPath = null;
  }
}
