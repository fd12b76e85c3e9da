import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** For each two lines, a reader's schema and a writer's: COMPATIBLE, INCOMPATIBLE or INVALID. */
public final class AvroOracle {
  private AvroOracle() {}

  public static void main(String[] arguments) throws IOException {
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String reader = input.readLine(); reader != null; reader = input.readLine()) {
      System.out.println(judge(reader, input.readLine()));
    }
  }

  private static String judge(String readerText, String writerText) {
    Schema reader;
    Schema writer;
    try {
      reader = new Schema.Parser().parse(readerText);
      writer = new Schema.Parser().parse(writerText);
    } catch (RuntimeException invalid) {
      return "INVALID";
    }
    return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name();
  }
}
